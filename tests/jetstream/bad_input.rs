//! Whatever clients write into requests and headers: nothing panics, no connection ends, and what is stored stays, also
//! over a restart.
//!
//! The requests are those of the case files, with numbers at the ends of their ranges, with other types, and with bytes
//! that are missing or wrong.

use serde_json::{Value, json};

use crate::jetstream::cases::{Cases, Message, Part};
use crate::jetstream::differential::FILES;
use crate::support::config::Config;
use crate::support::{Client, Server, shard_suite};

const CONFIG: &str = "
    jetstream { store_dir: jetstream }
    accounts {
      BAD { jetstream: enabled, users: [{ user: BAD, password: x }] }
      GOOD { jetstream: enabled, users: [{ user: GOOD, password: x }] }
    }
";
/// How often each request is damaged.
const VARIANTS: usize = 6;
/// Requests that are sent before anything is read.
const AT_ONCE: usize = 50;
const SEED: u64 = 20;
/// Messages that have to survive.
const MESSAGES: u64 = 5;

shard_suite!(one_shard = 1, two_shards = 2 => { damaged_requests });

fn damaged_requests(shards: usize) {
    let config = Config::new(CONFIG);
    let mut server = config.server().shards(shards).start();
    let mut good = user(&server, "GOOD");
    assert!(request(&mut good, "$JS.API.STREAM.CREATE.KEPT", &json!({"name": "KEPT"}))["error"].is_null());
    for number in 1..=MESSAGES {
        assert_eq!(request(&mut good, "KEPT", &json!(number))["seq"], number);
    }

    let mut bad = user(&server, "BAD");
    let mut random = fastrand::Rng::with_seed(SEED);
    let parts = FILES.iter().flat_map(|name| Cases::read(name).parts);
    let cases = parts.filter_map(|part| if let Part::Case(case) = part { Some(case) } else { None });
    for (sent, case) in cases.flat_map(|case| std::iter::repeat_n(case.message("x"), VARIANTS)).enumerate() {
        let Message { subject, reply_end, headers, payload } = case;
        let (headers, payload) = (damage_headers(&headers, &mut random), damage(payload, &mut random));
        let reply = ["_INBOX.bad", &reply_end].join(if reply_end.is_empty() { "" } else { "." });
        let sizes = format!("{} {}", headers.len(), headers.len() + payload.len());
        bad.send([format!("HPUB {subject} {reply} {sizes}\r\n{headers}").as_bytes(), &payload, b"\r\n"].concat());
        if sent % AT_ONCE == 0 {
            bad.fence();
        }
    }
    bad.fence();
    assert!(request(&mut bad, "$JS.API.INFO", &json!({}))["error"].is_null(), "requests are still answered");

    check_kept(&mut good);
    assert!(!server.stderr().contains("panicked"), "{}", server.stderr());
    server.restart_same_port();
    check_kept(&mut user(&server, "GOOD"));
}

fn user(server: &Server, name: &str) -> Client {
    let options = json!({"verbose": false, "pedantic": false, "headers": true, "user": name, "pass": "x"});
    let mut client = server.connect().login(&options);
    client.subscribe("_INBOX.>", "1");
    client
}

/// The answer to a request, after those to earlier ones.
fn request(client: &mut Client, subject: &str, body: &Value) -> Value {
    let body = body.to_string();
    client.send(format!("PUB {subject} _INBOX.answer {}\r\n{body}\r\n", body.len()));
    loop {
        let message = client.next_msg();
        if message.subject == "_INBOX.answer" {
            return serde_json::from_slice(&message.payload).expect("answers are JSON");
        }
    }
}

fn check_kept(client: &mut Client) {
    for number in 1..=MESSAGES {
        let answer = request(client, "$JS.API.STREAM.MSG.GET.KEPT", &json!({"seq": number}));
        let data = data_encoding::BASE64.encode(number.to_string().as_bytes());
        assert_eq!(answer["message"]["data"], data, "{answer}");
    }
}

/// Another payload: JSON with other values, or with other bytes.
fn damage(mut payload: Vec<u8>, random: &mut fastrand::Rng) -> Vec<u8> {
    if let Ok(mut value @ Value::Object(_)) = serde_json::from_slice::<Value>(&payload)
        && random.bool()
    {
        replace(&mut value, random);
        return value.to_string().into_bytes();
    }
    if !payload.is_empty() {
        let at = random.usize(..payload.len());
        match random.u8(..3) {
            0 => payload.truncate(at),
            1 => payload[at] = random.u8(..),
            _ => drop(payload.splice(at..at, b"[{\"".repeat(random.usize(..200)))),
        }
    }
    payload
}

/// Puts the ends of ranges, and now and then another type, into the place of numbers.
fn replace(value: &mut Value, random: &mut fastrand::Rng) {
    match value {
        Value::Object(members) => members.values_mut().for_each(|member| replace(member, random)),
        Value::Array(list) => list.iter_mut().for_each(|member| replace(member, random)),
        Value::Number(_) if random.bool() => {
            let ends =
                [json!(i64::MAX), json!(i64::MIN), json!(u64::MAX), json!(i32::MAX), json!(1), json!(-1), json!({})];
            *value = ends[random.usize(..ends.len())].clone();
        }
        _ if random.u8(..10) == 0 => *value = json!(random.i64(..)),
        _ => {}
    }
}

/// Headers of which one may have another value.
fn damage_headers(headers: &str, random: &mut fastrand::Rng) -> String {
    if headers.is_empty() {
        return "NATS/1.0\r\n\r\n".to_owned();
    }
    let values = ["", "9223372036854775807", "18446744073709551615", "-1", ":", "99999999999h", "\u{fffd}"];
    let value = values[random.usize(..values.len())];
    let lines = headers.trim_end().lines().map(|line| match line.split_once(": ") {
        Some((name, _)) if random.bool() => format!("{name}: {value}\r\n"),
        _ => format!("{line}\r\n"),
    });
    lines.collect::<String>() + "\r\n"
}
