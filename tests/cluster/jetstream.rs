//! JetStream for clients of other servers and of other accounts, with the client for Rust.

use async_nats::jetstream::consumer::{AckPolicy, pull, push};
use async_nats::jetstream::{self, AckKind, Context, stream};
use async_nats::{Client, ConnectOptions};
use futures_util::StreamExt as _;
use tempfile::TempDir;

use crate::cluster::nodes::Kind;
use crate::cluster::sites::{Site, cluster, talk};
use crate::support::{TIMEOUT, free_port, side_by_side, wait_until};

/// The two use different routes of a pool.
const ACCOUNTS: &str = r#"accounts {
    A {
        jetstream: enabled, users: [{user: A, password: x}]
        exports: [{service: "$JS.API.>", response_type: stream}, {service: "$JS.ACK.>"}, {stream: "pushed.>"}]
    }
    ACC {
        users: [{user: ACC, password: x}]
        imports: [
            {service: {account: A, subject: "$JS.API.>"}, to: "theirs.>"}
            {service: {account: A, subject: "$JS.ACK.>"}}
            {stream: {account: A, subject: "pushed.>"}}
        ]
    }
}
"#;

fn with_streams(name: &str, dir: &TempDir, routes: &[u16]) -> String {
    let store = dir.path().join(name);
    format!("server_name: {name}, jetstream {{ store_dir: {store:?} }}\n{ACCOUNTS}{}", cluster("", routes))
}

fn joining(kind: Kind, others: &[&Site]) -> Site {
    let site = Site::start(kind, &format!("{ACCOUNTS}{}", cluster("", &[others[0].route])));
    for (other, account) in others.iter().flat_map(|other| [(other, "A"), (other, "ACC")]) {
        talk(&mut site.client_of(account), &mut other.client_of(account));
    }
    site
}

fn run(test: impl Future<Output = Result<(), async_nats::Error>>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let outcome = runtime.block_on(async { tokio::time::timeout(4 * TIMEOUT, test).await });
    outcome.expect("everything should have come").expect("no request should fail");
}

async fn connect(site: &Site, account: &str) -> Result<Client, async_nats::Error> {
    Ok(ConnectOptions::with_user_and_password(account.into(), "x".into()).connect(site.server.url()).await?)
}

async fn create(context: &Context) -> Result<stream::Stream, async_nats::Error> {
    let config = stream::Config { name: "S".into(), subjects: vec!["orders".into()], ..Default::default() };
    Ok(context.create_stream(config).await?)
}

#[test]
fn an_importing_account_pulls_and_is_pushed_to() {
    side_by_side([None, Some(Kind::Leat(2)), Some(Kind::Reference)], |kind| {
        let dir = TempDir::new().expect("a directory");
        let home = Site::start(Kind::Leat(2), &with_streams("home", &dir, &[]));
        let other = kind.map(|kind| joining(kind, &[&home]));
        run(async {
            let owner = jetstream::new(connect(&home, "A").await?);
            let stream = create(&owner).await?;
            owner.publish("orders", "one".into()).await?.await?;
            let client = connect(other.as_ref().unwrap_or(&home), "ACC").await?;
            let imported = jetstream::with_prefix(client.clone(), "theirs").get_stream("S").await?;
            let mut consumer = imported.create_consumer(pull::Config::default()).await?;
            let message = consumer.batch().max_messages(1).messages().await?.next().await.ok_or("no message")??;
            assert_eq!((&*message.subject, message.info()?.stream_sequence), ("orders", 1));
            message.ack_with(AckKind::Progress).await?;
            client.request(message.reply.clone().ok_or("no reply subject")?, "+ACK".into()).await?;
            assert_eq!(consumer.info().await?.num_ack_pending, 0);
            // Nothing comes again, so nothing may leave before it finds its way.
            for number in 0..10 {
                let (subject, group) = (format!("pushed.{number}"), (number % 2 == 0).then(|| "workers".to_owned()));
                let (deliver_subject, deliver_group, ack_policy) = (subject.clone(), group.clone(), AckPolicy::None);
                stream
                    .create_consumer(push::Config { deliver_subject, deliver_group, ack_policy, ..Default::default() })
                    .await?;
                let mut subscription = match group {
                    Some(group) => client.queue_subscribe(subject, group).await?,
                    None => client.subscribe(subject).await?,
                };
                assert_eq!(subscription.next().await.ok_or("no message")?.payload, "one");
            }
            Ok(())
        });
    });
}

#[test]
fn clients_reach_the_replicated_jetstream_of_the_reference() {
    let (dir, ports) = (TempDir::new().expect("a directory"), [free_port(), free_port()]);
    let [one, two] =
        ports.map(|port| Site::start_at(Kind::Reference, port, &with_streams(&format!("n{port}"), &dir, &ports)));
    let leat = joining(Kind::Leat(2), &[&one, &two]);
    run(async {
        let owner = jetstream::new(connect(&leat, "A").await?);
        // Until the two have a leader, and this server knows where the stream listens.
        while create(&owner).await.is_err() || owner.publish("orders", "one".into()).await?.await.is_err() {
            tokio::time::sleep(TIMEOUT / 300).await;
        }
        let imported = jetstream::with_prefix(connect(&leat, "ACC").await?, "theirs").get_stream("S").await?;
        assert_eq!(imported.get_raw_message(1).await?.payload, "one");
        Ok(())
    });
}

#[test]
fn servers_that_meet_through_one_without_jetstream_replicate() {
    let dir = TempDir::new().expect("a directory");
    let first = Site::start(Kind::Leat(1), &with_streams("first", &dir, &[]));
    let third = joining(Kind::Leat(1), &[&first]);
    let second = Site::start(Kind::Leat(1), &with_streams("second", &dir, &[third.route]));
    wait_until("both know the same meta leader", TIMEOUT, || {
        let [one, other] = [&first, &second].map(|site| site.server.get_json("/jsz")["meta_cluster"]["leader"].take());
        one.is_string() && one == other
    });
}
