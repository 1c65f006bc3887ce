//! An account that floods the system account with requests neither delays nor displaces those of others.

use super::{Kind, ask, mesh};
use crate::support::{PATIENCE, wait_until};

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
            wait_until("others are answered while the flood overflows", PATIENCE, || {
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
