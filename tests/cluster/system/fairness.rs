//! An account that floods the system account with requests neither delays nor displaces those of others.

use serde_json::Value;

use super::{Kind, Site, ask, mesh};
use crate::support::{Client, Msg, TIMEOUT, wait_until};

#[test]
fn others_are_answered_ahead_of_a_flood() {
    // A header block without an end must not hide whose request it is.
    for (verb, sizes_and_headers) in [("PUB", "4002\r\n"), ("HPUB", "1 4003\r\nx")] {
        let sites = mesh([Kind::Leat(2), Kind::Leat(1)], "");
        let mut flooder = sites[0].user("a");
        let body = format!("{{\"x\":[{}10]}}", "0,".repeat(1996));
        let flood = format!("{verb} $SYS.REQ.SERVER.PING.CONNZ nowhere {sizes_and_headers}{body}\r\n").repeat(1000);
        for site in &sites {
            let (mut operator, mut other) = (site.user("sys"), site.user("b"));
            // With a single queue, nothing would be left in it when the later requests are answered.
            wait_until("others are answered while the flood overflows", TIMEOUT, || {
                flooder.send(&flood);
                flooder.fence();
                assert_eq!(ask(&mut other, "$SYS.REQ.USER.INFO", "")["data"]["account"], "B");
                let queues = ask(&mut operator, &site.subject("IPQUEUESZ"), "");
                queues["data"]["System requests"]["pending"].as_u64() > Some(1000)
                    && site.server.stderr().contains("The system account does not keep up")
            });
        }
    }
}

/// Has the operator ask for the length of the queue many times at once, until all answers come while `flood` waits
/// and nothing else is answered between the later ones.
fn await_precedence(site: &Site, flooder: &mut Client, flood: &str) {
    const BURST: usize = 40;
    let mut operator = site.user("sys");
    operator.subscribe("queues", "1");
    let burst = format!("PUB {} queues 0\r\n\r\n", site.subject("IPQUEUESZ")).repeat(BURST);
    wait_until("the operator's requests are answered in a row", TIMEOUT, || {
        flooder.send(flood.repeat(1000));
        flooder.fence();
        operator.send(&burst);
        let pending = |answer: &Msg| {
            let queues: Value = serde_json::from_str(answer.text()).expect("answers are JSON");
            queues["data"]["System requests"]["pending"].as_u64().unwrap_or(0)
        };
        let pending: Vec<u64> = operator.next_msgs(BURST).iter().map(pending).collect();
        pending[BURST / 2..].windows(2).all(|pair| pair[1] > 0 && pair[0] == pair[1] + 1)
    });
}

#[test]
fn a_burst_of_the_operator_goes_ahead_of_a_flood() {
    let site = Site::start(Kind::Leat(1), "S", "");
    await_precedence(&site, &mut site.user("a"), "PUB $SYS.REQ.SERVER.PING.CONNZ nowhere 0\r\n\r\n");
}

#[test]
fn polls_that_another_server_passes_on_wait_with_their_account() {
    let site = Site::start(Kind::Leat(1), "S", "");
    let _member = site.user("a");
    let poll = r#"{"acc":"A","subject":"x"}"#;
    let flood = format!("PUB $SYS.REQ.ACCOUNT.NSUBS nowhere {}\r\n{poll}\r\n", poll.len());
    await_precedence(&site, &mut site.user("sys"), &flood);
}
