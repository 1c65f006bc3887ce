//! `leat redrive` lists dead letters without changing their stream, and sends back the chosen ones: in order, once, and
//! never anywhere but to the stream that they come from.

use std::process::Stdio;

use data_encoding::BASE64;
use serde_json::{Value, json};

use crate::support::config::Config;
use crate::support::js_api::JsApi;
use crate::support::{Finished, Server, TIMEOUT, leat_command, run_with, skip_on_peer, wait_for, wait_until};

const USERS: &str = r#"no_auth_user: all
authorization { users: [
  { user: all, password: x }
  { user: reader, password: x, permissions: { subscribe: "mine.>", publish: [
      "$JS.API.INFO", "$JS.API.STREAM.INFO.*", "$JS.API.STREAM.MSG.GET.FAILED", "A.allowed" ] } }
] }"#;

/// Ends the only delivery of a job as a timeout does, but at once.
const EXHAUST: &str = r#"-NAK {"delay":1}"#;

struct Queues {
    api: JsApi,
    server: Server,
    _config: Config,
}

impl Queues {
    fn empty() -> Self {
        skip_on_peer("it has no dead letters");
        let config = Config::new(&format!("jetstream {{ store_dir: jetstream }}\n{USERS}"));
        let server = config.server().shards(2).start();
        Self { api: JsApi::new(server.requester()), server, _config: config }
    }

    /// With the work queues `A` and `B`, whose consumers `a` and `b` send their dead letters to `FAILED`.
    fn start(failed: &Value) -> Self {
        let mut queues = Self::empty();
        let mut failed = failed.clone();
        failed["metadata"] = json!({"leat.dead_letters": "true"});
        assert_eq!(queues.api.create_stream("FAILED", &failed)["error"], Value::Null);
        for name in ["A", "B"] {
            queues.add_queue(name, &json!({}));
        }
        queues
    }

    fn add_queue(&mut self, name: &str, more: &Value) {
        assert_eq!(self.api.create_stream(name, &queue(name, more))["error"], Value::Null);
        let config = json!({"max_deliver": 1, "metadata": {"leat.dead_letter": "FAILED"}});
        assert_eq!(self.api.create_consumer(name, &name.to_lowercase(), &config)["error"], Value::Null);
    }

    fn update_queue(&mut self, name: &str, more: &Value) {
        assert_eq!(self.api.update_stream(name, &queue(name, more))["error"], Value::Null);
    }

    /// Publishes a job whose text is its subject, and lets it fail with this answer.
    fn fail(&mut self, subject: &str, headers: &[&str], answer: &str) {
        let stream = self.api.ask_with(subject, headers, subject)["stream"].take();
        let stream = stream.as_str().expect("it is stored");
        self.answer_next(stream, &stream.to_lowercase(), Some(answer));
        wait_until("the job has left its queue", TIMEOUT, || self.api.messages(stream) == 0);
    }

    /// Returns the text of the job.
    fn answer_next(&mut self, stream: &str, consumer: &str, answer: Option<&str>) -> String {
        self.api.0.send(format!("PUB $JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer} _JS 1\r\n1\r\n"));
        let job = self.api.0.next_msg();
        answer.inspect(|answer| self.api.0.publish(job.reply.as_deref().expect("it is a delivery"), answer));
        job.text().to_owned()
    }

    /// Stores what looks like a dead letter.
    fn forge(&mut self, under: &str, origin: &str, subject: &str) {
        let headers = [format!("Leat-Dead-Letter-Stream: {origin}"), format!("Leat-Dead-Letter-Subject: {subject}")];
        assert_eq!(self.api.ask_with(under, &[&headers[0], &headers[1]], "")["stream"], "FAILED");
    }

    #[track_caller]
    fn redrive(&self, line: &str, code: i32) -> Finished {
        let args = Vec::from_iter(["redrive"].into_iter().chain(line.split_whitespace()));
        let finished = run_with(&args, &[("NATS_URL", &self.server.url())]);
        assert_eq!(finished.code, Some(code), "{line}: {}{}", finished.stdout, finished.stderr);
        finished
    }

    fn list(&self, choice: &str) -> Vec<Value> {
        let listed = self.redrive(&format!("list FAILED --json {choice}"), 0).stdout;
        listed.lines().map(|line| serde_json::from_str(line).expect("a line of JSON")).collect()
    }

    fn seqs(&self, choice: &str) -> Vec<u64> {
        self.list(choice).iter().map(|letter| letter["seq"].as_u64().expect("a number")).collect()
    }

    /// Headers and texts of the messages of a stream.
    fn contents(&mut self, stream: &str) -> Vec<[String; 2]> {
        let mut seq = 0;
        let next = || {
            let got =
                self.api.request(&format!("STREAM.MSG.GET.{stream}"), &json!({"seq": seq + 1, "next_by_subj": ">"}));
            seq = got["message"]["seq"].as_u64()?;
            let part = |name: &str| BASE64.decode(got["message"][name].as_str().unwrap_or_default().as_bytes());
            Some(["hdrs", "data"].map(|name| String::from_utf8_lossy(&part(name).expect("Base64")).into_owned()))
        };
        std::iter::from_fn(next).collect()
    }

    fn texts(&mut self, stream: &str) -> Vec<String> {
        self.contents(stream).into_iter().map(|[_, text]| text).collect()
    }
}

fn queue(name: &str, more: &Value) -> Value {
    let mut config = json!({"subjects": [format!("{name}.>")], "retention": "workqueue"});
    more.as_object().into_iter().flatten().for_each(|(key, value)| config[key] = value.clone());
    config
}

#[track_caller]
fn assert_says(output: &str, texts: &[&str]) {
    texts.iter().for_each(|text| assert!(output.contains(text), "{text:?} is not in:\n{output}"));
}

/// The gate has no `nats` command, so its lines are turned into the requests that it makes.
#[test]
fn the_example_of_the_manual_works() {
    let page = include_str!("../../src/cli/manual/queues.md");
    let example = page.split("\n```sh\n").nth(1).and_then(|rest| rest.split("\n```").next()).expect("an example");
    let mut queues = Queues::empty();
    for line in example.lines() {
        let (command, remark) = line.split_once(" # ").unwrap_or((line, ""));
        let promised = remark.split(',').next().unwrap_or_default();
        match &command.split_whitespace().map(|word| word.trim_matches('\'')).collect::<Vec<_>>()[..] {
            ["nats", "stream", "add", name, flags @ ..] => {
                assert_eq!(queues.api.create_stream(name, &settings(flags))["error"], Value::Null);
            }
            ["nats", "consumer", "add", stream, name, flags @ ..] => {
                assert_eq!(queues.api.create_consumer(stream, name, &settings(flags))["error"], Value::Null);
            }
            ["nats", "publish", subject, text, "--jetstream"] => {
                assert_eq!(queues.api.ask(subject, text)["error"], Value::Null);
            }
            ["nats", "consumer", "next", stream, name, "--no-ack"] => {
                assert_eq!(queues.answer_next(stream, name, None), promised);
            }
            ["nats", "consumer", "next", stream, name, "--term"] => {
                assert_eq!(queues.answer_next(stream, name, Some("+TERM")), promised);
                wait_until("the job has left its queue", TIMEOUT, || queues.api.messages(stream) == 2);
            }
            ["leat", "redrive", words @ ..] => {
                let printed = queues.redrive(&words.join(" "), 0).stdout;
                assert!(promised.is_empty() || printed.contains(&format!(" #{promised} ")), "{printed}");
            }
            unknown => panic!("the example has {unknown:?}"),
        }
    }
    assert_eq!(queues.texts("ORDERS"), ["1", "2", "3"]);
    assert_eq!(queues.api.messages("FAILED"), 0);
}

/// The configuration for flags of `nats stream add` and `nats consumer add`.
fn settings(mut flags: &[&str]) -> Value {
    let mut config = json!({});
    while let [flag, rest @ ..] = flags {
        flags = rest;
        if ["--defaults", "--pull"].contains(flag) {
            continue;
        }
        match (*flag, *flags.split_off_first().expect("a value")) {
            ("--subjects", subject) => config["subjects"] = json!([subject]),
            ("--discard", policy) => config["discard"] = json!(policy),
            ("--retention", "work") => config["retention"] = json!("workqueue"),
            ("--max-deliver", count) => config["max_deliver"] = count.parse().expect("a number"),
            ("--metadata", pair) => {
                let (key, value) = pair.split_once('=').expect("a key and a value");
                config["metadata"][key] = json!(value);
            }
            unknown => panic!("the example has {unknown:?}"),
        }
    }
    config
}

#[test]
fn a_list_shows_the_chosen_ones_and_leaves_a_work_queue_as_it_is() {
    let mut queues = Queues::start(&json!({"retention": "workqueue"}));
    assert_eq!(queues.redrive("list FAILED", 0).stdout, "");
    queues.fail("A.x.1", &[], "+TERM \"bad\" \u{202e}é");
    queues.fail("B.x.2", &[], EXHAUST);
    queues.api.store("FAILED", 1);
    queues.fail("A.y.3", &[], EXHAUST);
    let before = queues.api.stream_state("FAILED");

    let Finished { stdout, stderr, .. } = queues.redrive("list FAILED", 0);
    let told = Vec::from_iter(stdout.lines().map(|line| line.split_once("Z  ").expect("a time").1));
    let expected = [
        r#"A > a #1  A.x.1  delivered 1x  term: "bad" \u{202e}é"#,
        "B > b #1  B.x.2  delivered 1x  max_deliver",
        "A > a #2  A.y.3  delivered 1x  max_deliver",
    ];
    assert_eq!(told, expected);
    assert_eq!(stderr, "leat: skipped 1 message without the headers of a dead letter\n");
    let mut first = queues.list("").remove(0);
    let times = ["origin_time", "time"].map(|name| first[name].take().as_str()?.parse::<jiff::Timestamp>().ok());
    assert!(times[0].is_some() && times.is_sorted(), "{times:?}");
    let expected = json!({
        "seq": 1, "time": null, "origin": "A", "consumer": "a", "origin_seq": 1, "origin_time": null, "subject": "A.x.1",
        "deliveries": 1, "reason": "term", "detail": "\"bad\" \u{202e}é",
    });
    assert_eq!(first, expected);

    let choices: [(&str, &[u64]); 7] = [
        ("--seq 4,1,1", &[1, 4]),
        ("--seq 2-", &[2, 4]),
        ("--origin A", &[1, 4]),
        ("--consumer b --consumer c", &[2]),
        ("--subject *.x.>", &[1, 2]),
        ("--reason max_deliver --origin A", &[4]),
        ("--seq 9", &[]),
    ];
    choices.iter().for_each(|(choice, seqs)| assert_eq!(queues.seqs(choice), *seqs, "{choice}"));
    assert_eq!(queues.api.stream_state("FAILED"), before);

    queues.forge("FAILED", "A", "\x1b[2J\u{9b}");
    assert_says(&queues.redrive("list FAILED", 0).stdout, &[r"A >  #?  \u{1b}[2J\u{9b}  "]);
    assert_says(&queues.redrive("list FAILED --json", 0).stdout, &[r"\u001b[2J\u009b"]);
}

#[test]
fn a_long_list_is_whole_and_ends_quietly_with_its_reader() {
    const COUNT: u64 = 3000;
    let mut queues = Queues::start(&json!({}));
    (1..COUNT).for_each(|_| queues.api.send_with("FAILED", "", &["Leat-Dead-Letter-Stream: A"], ""));
    queues.forge("FAILED", "A", "A.x");
    assert_eq!(queues.seqs(""), Vec::from_iter(1..=COUNT));

    let mut command = leat_command();
    command.args(["redrive", "list", "FAILED", "-s", &queues.server.url()]);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the command starts");
    drop(child.stdout.take());
    let output = child.wait_with_output().expect("the command ends");
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
}

#[test]
fn chosen_ones_go_back_in_order_with_their_own_headers() {
    let mut queues = Queues::start(&json!({"retention": "workqueue"}));
    let headers = ["Trace: 1", "Nats-Msg-Id: first", "Trace: 2", "Leat-Dead-Letter-Subject: B.x"];
    queues.fail("A.1", &headers, "+TERM no");
    ["B.2", "A.3", "A.4"].iter().for_each(|subject| queues.fail(subject, &[], EXHAUST));
    assert_says(&queues.redrive("send FAILED", 2).stderr, &["--all"]);

    assert_eq!(queues.redrive("send FAILED --origin A", 0).stdout, "Sent 3 dead letters back\n");
    assert_eq!(queues.texts("A"), ["A.1", "A.3", "A.4"]);
    assert_eq!((queues.seqs(""), queues.api.messages("B")), (vec![2], 0));
    let [headers, _] = queues.contents("A").remove(0);
    let lines = Vec::from_iter(headers.lines().filter(|line| !line.starts_with("Nats-Msg-Id: redrive.FAILED.1.")));
    let expected = ["Nats-Expected-Stream: A", "Trace: 1", "Leat-Original-Nats-Msg-Id: first", "Trace: 2", ""];
    assert_eq!(lines[1..], expected);
}

#[test]
fn a_second_run_makes_no_doubles() {
    let mut queues = Queues::start(&json!({}));
    ["A.1", "A.2"].iter().for_each(|subject| queues.fail(subject, &[], "+TERM"));
    queues.redrive("send FAILED --seq 1 --keep", 0);
    assert_eq!(queues.seqs(""), [1, 2]);
    let printed = queues.redrive("send FAILED --all", 0).stdout;
    assert_eq!(printed, "Sent 2 dead letters back; 1 dropped there as sent before\n");
    assert_eq!(queues.texts("A"), ["A.1", "A.2"]);
    assert_eq!(queues.redrive("send FAILED --all", 0).stdout, "Sent 0 dead letters back\n");
}

#[test]
fn a_job_that_fails_again_goes_round_once() {
    const COUNT: u64 = 50;
    let mut queues = Queues::start(&json!({}));
    (0..COUNT).for_each(|number| queues.fail(&format!("A.{number}"), &[], "+TERM"));
    let url = queues.server.url();
    let command = std::thread::spawn(move || run_with(&["redrive", "send", "FAILED", "--all", "-s", &url], &[]));
    (0..COUNT).for_each(|_| drop(queues.answer_next("A", "a", Some("+TERM"))));
    assert_eq!(command.join().expect("the command ends").stdout, "Sent 50 dead letters back\n");
    wait_until("the jobs have left their queue", TIMEOUT, || queues.api.messages("A") == 0);
    assert_eq!(queues.seqs(""), Vec::from_iter(COUNT + 1..=2 * COUNT));
}

#[test]
fn none_overtakes_one_that_its_stream_has_refused() {
    let mut queues = Queues::start(&json!({}));
    let large = format!("A.{}", "x".repeat(500));
    ["A.1", &large, "A.3", "B.4"].iter().for_each(|subject| queues.fail(subject, &[], "+TERM"));
    queues.update_queue("A", &json!({"max_msg_size": 400}));
    let Finished { stdout, stderr, .. } = queues.redrive("send FAILED --all", 1);
    assert_eq!(stdout, "Sent 2 dead letters back\n");
    let expected = "leat: dead letter 2: the server: A: message size exceeds maximum allowed
leat: 1 dead letter for A held back behind number 2, to keep the order
leat: 2 dead letters not sent, and left in FAILED\n";
    assert_eq!(stderr, expected);
    assert_eq!(queues.seqs(""), [2, 3]);

    queues.update_queue("A", &json!({}));
    queues.redrive("send FAILED --all", 0);
    assert_eq!(queues.texts("A"), ["A.1", &large, "A.3"]);
}

#[test]
fn forged_ones_are_reported_and_published_nowhere() {
    let mut queues = Queues::start(&json!({"subjects": ["FAILED", "failed.>"]}));
    let forged = [
        ("A", "$JS.API.STREAM.DELETE.B", "the subject $JS.API.STREAM.DELETE.B is reserved"),
        ("A", "$SYS.REQ.SERVER.PING", "is reserved"),
        ("A", "$KV.bucket.key", "is reserved"),
        ("A", "A.*", "\"A.*\" is no subject"),
        ("A", "A.x reply", "is no subject"),
        ("A", "A.\rx\x1b", r#""A.\rx\u{1b}" is no subject"#),
        ("A", "", "is no subject"),
        ("A.x y", "A.x", "is no name of a stream"),
        ("A", "A.x", "it may be forged: it names A.x, but is stored under failed.x"),
        ("A", "failed.x", "A does not listen to failed.x"),
        ("C", "failed.x", "there is no stream C"),
    ];
    forged.iter().for_each(|(origin, subject, _)| queues.forge("failed.x", origin, subject));
    queues.fail("A.real", &[], "+TERM");
    let mut listener = queues.server.requester();
    listener.subscribe(">", "1");

    let stderr = queues.redrive("send FAILED --all", 1).stderr;
    assert_eq!(stderr.lines().count(), forged.len() + 1, "{stderr}");
    for ((seq, line), (_, _, why)) in (1..).zip(stderr.lines()).zip(forged) {
        assert_says(line, &[&format!("leat: dead letter {seq}: "), why]);
    }
    assert_eq!((queues.texts("A"), queues.api.messages("B")), (vec!["A.real".to_owned()], 0));
    assert_eq!(queues.api.messages("FAILED"), forged.len() as u64);
    let is_redriven = |headers: &[u8]| String::from_utf8_lossy(headers).contains("redrive.FAILED");
    let first = wait_for("a message is heard", TIMEOUT, || {
        Some(listener.next_msg()).filter(|message| message.headers.as_deref().is_some_and(is_redriven))
    });
    assert_eq!(first.subject, "A.real");
}

#[test]
fn a_stream_that_would_not_take_them_as_they_were_gets_none() {
    let mut queues = Queues::start(&json!({"deny_delete": true}));
    queues.add_queue("C", &json!({"subject_transform": {"src": "C.>", "dest": "C.new.>"}}));
    ["A.1", "B.2", "C.3"].iter().for_each(|subject| queues.fail(subject, &[], "+TERM"));
    queues.update_queue("A", &json!({"subjects": ["other"]}));
    queues.update_queue("B", &json!({"no_ack": true}));
    assert_says(&queues.redrive("send FAILED --all", 1).stderr, &["FAILED does not allow to delete messages"]);
    let whys =
        ["A does not listen to A.1", "B acknowledges nothing", "C would transform the subject C.new.3 once more"];
    assert_says(&queues.redrive("send FAILED --all --keep", 1).stderr, &whys);
    assert_eq!(["A", "B", "C"].map(|stream| queues.api.messages(stream)), [0; 3]);
    assert_eq!(queues.redrive("list NONE", 1).stderr, "leat: there is no stream NONE\n");
}

#[test]
fn it_has_the_rights_of_its_user() {
    let mut queues = Queues::start(&json!({}));
    ["B.denied", "A.allowed", "A.allowed"].iter().for_each(|subject| queues.fail(subject, &[], "+TERM"));
    let server = |password: &str| format!("--server reader:{password}@{}", queues.server.addr());
    let login = format!("{} --inbox-prefix mine", server("x"));
    assert_says(&queues.redrive(&format!("list FAILED {}", server("y")), 1).stderr, &["Authorization Violation"]);
    assert_eq!(queues.seqs(&login), [1, 2, 3]);
    let whys = [
        "dead letter 1: the server: Permissions Violation for Publish to \"B.denied\"",
        "dead letter 2 was sent, but not deleted: the server: Permissions Violation",
    ];
    assert_says(&queues.redrive(&format!("send FAILED --all {login}"), 1).stderr, &whys);
    assert_eq!(["A", "B", "FAILED"].map(|stream| queues.api.messages(stream)), [1, 0, 3]);
}
