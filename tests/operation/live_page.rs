//! The live page.

use crate::support::{Server, TIMEOUT, skip_on_peer, wait_until};

mod alone;

/// However many ask, the cores are asked once for each interval.
#[test]
fn viewers_share_their_samples() {
    skip_on_peer("the live page");
    let server = Server::start(2);
    for path in ["/live/server.json", "/live/connections.json"] {
        let mut times: Vec<u64> = Vec::new();
        wait_until("there is a second sample", TIMEOUT, || {
            times.push(server.get_json(path)["data"]["uptime_ms"].as_u64().unwrap());
            times.dedup();
            times.len() == 2
        });
        assert!(times[1] - times[0] >= 1000, "{path}: {times:?}");
    }
}
