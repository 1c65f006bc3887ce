//! A start that cannot serve all that nats-server had says why, and leaves no store behind.

use std::fs::{self, File};
use std::os::unix::fs::symlink;

use serde_json::json;

use super::{Volume, api, fill};
use crate::cluster::nodes::reference;
use crate::support::{Server, free_port, run};

/// A server that has written nothing since its start has no file open.
#[test]
fn while_nats_server_runs() {
    let volume = Volume::with_orders();
    let in_use = |server: &Server| format!("{} is in use by process {}; stop it first", volume.path(), server.pid());
    let server = volume.nats_server();
    assert!(volume.refusal().contains(&in_use(&server)));
    drop(server);
    let by_flags = Server::builder().reference(&reference()).working_dir(volume.dir.path());
    let server = by_flags.args(&["-js", "-sd", "."]).start();
    let refused = run(&["store", "import", volume.path(), "--store_dir", volume.path()]);
    assert!(refused.code == Some(2) && refused.stderr.contains(&in_use(&server)), "{}", refused.stderr);
    assert_eq!(volume.new_names(), [""; 0]);
}

#[test]
fn while_nats_server_runs_on_a_directory_that_its_environment_names() {
    let (volume, temporary) = (Volume::with_orders(), Volume::new());
    let directory = temporary.join("nats");
    symlink(volume.path(), &directory).expect("there is none");
    for (text, name, value) in
        [("store_dir: $DATA", "DATA", format!("{directory:?}")), ("", "TMPDIR", temporary.path().into())]
    {
        volume.config.rewrite(&format!("jetstream {{ {text} }}"));
        let server = volume.config.server().reference(&reference()).env(name, &value).start();
        let refused = run(&["store", "import", volume.path(), "--store_dir", volume.path()]);
        assert!(
            refused.stderr.contains(&format!("is in use by process {}", server.pid())),
            "{name}: {}",
            refused.stderr
        );
    }
}

#[test]
fn if_space_is_lacking() {
    let volume = Volume::with_orders();
    for number in 2..1026 {
        // A terabyte that takes no space.
        let block = File::create(volume.join(&format!("jetstream/$G/streams/ORDERS/msgs/{number}.blk")));
        block.and_then(|block| block.set_len(1 << 40)).expect("the file system has sparse files");
    }
    assert!(volume.refusal().contains(&format!("the import needs about 1.13 PiB in {}, where ", volume.path())));
    assert_eq!(volume.new_names(), [""; 0]);
}

#[test]
fn if_a_stream_cannot_be_taken() {
    let volume = Volume::with_orders();
    volume.with_nats_server(|server| fill(&mut api(server), "UNREADABLE", 1));
    fs::write(volume.join("jetstream/$G/streams/UNREADABLE/meta.inf"), "{").expect("the file is writable");
    let refusal = volume.refusal();
    let command = format!("leat store import {0} --store_dir {0}", volume.path());
    assert!(refusal.contains("$G > UNREADABLE: left out: ") && refusal.contains(&command), "{refusal}");
    assert_eq!(volume.new_names(), [""; 0]);
    assert_eq!(run(&command.split(' ').skip(1).collect::<Vec<_>>()).code, Some(1));
    assert_eq!(api(&volume.leat().start()).messages("ORDERS"), 5);
}

#[test]
fn if_a_block_or_a_consumer_has_another_key() {
    let volume = Volume::new();
    volume.configure("key: word", "");
    volume.with_nats_server(|server| fill(&mut api(server), "ORDERS", 5));
    let stream = volume.join("jetstream/$G/streams/ORDERS");
    for name in ["msgs/1.key", "obs/worker/meta.key"] {
        let key = fs::read(stream.join(name)).expect("it is there");
        fs::copy(stream.join("meta.key"), stream.join(name)).expect("the file is writable");
        let refusal = volume.refusal();
        assert!(refusal.contains(name) && refusal.contains("nothing is imported"), "{refusal}");
        assert_eq!(volume.new_names(), [""; 0]);
        fs::write(stream.join(name), key).expect("the file is writable");
    }
    // This is what a kill leaves of a consumer that was being created.
    fs::create_dir(stream.join("obs/begun")).expect("there is none");
    assert_eq!(api(&volume.leat().start()).messages("ORDERS"), 5);
}

#[test]
fn on_one_node_of_a_cluster() {
    let volume = Volume::with_orders();
    // The other node never comes. This one has its Raft log all the same.
    let cluster = format!("name: c, listen: \"127.0.0.1:-1\", routes: [ \"nats://127.0.0.1:{}\" ]", free_port());
    volume.configure("", &format!("server_name: first\ncluster {{ {cluster} }}"));
    volume.with_nats_server(|server| server.await_stderr("Server is ready"));
    volume.configure("", "");
    let caveat =
        "is the directory of one node of a cluster: it lacks the streams and consumers that only other nodes have";
    assert!(volume.refusal().contains(caveat));
    assert_eq!(volume.new_names(), [""; 0]);
    let imported = run(&["store", "import", volume.path(), "--store_dir", volume.path()]);
    assert!(imported.code == Some(0) && imported.stdout.contains(caveat), "{}", imported.stdout);
    assert_eq!(api(&volume.leat().start()).messages("ORDERS"), 5);
}

#[test]
fn if_nats_server_has_written_since() {
    type Write = fn(&Server);
    let writes: [(&str, Write); 3] = [
        ("ORDERS", |server| api(server).store("ORDERS", 1)),
        ("ORDERS", |server| drop(api(server).create_consumer("ORDERS", "new", &json!({})))),
        ("NEW", |server| fill(&mut api(server), "NEW", 1)),
    ];
    for (stream, write) in writes {
        let volume = Volume::with_orders();
        drop(volume.leat().start());
        volume.with_nats_server(write);
        let cause = format!("nats-server has written to {} since the import (stream $G > {stream});", volume.path());
        assert!(volume.refusal().contains(&cause), "{stream}");
    }
}

#[test]
fn if_the_imported_store_is_gone() {
    let volume = Volume::with_orders();
    drop(volume.leat().start());
    fs::remove_file(volume.join("store.json")).expect("it is there");
    for log in ["log-000", "log-001"] {
        fs::remove_dir_all(volume.join(log)).expect("it is there");
    }
    assert!(volume.refusal().contains("was imported before, and the store that was made of it is gone"));
}
