//! Topics, reply subjects and Sparkplug. Whole packets are the matter of `sim/fuzz/mqtt.rs`.

use proptest::prelude::*;
use ring::hmac;

use super::link::Publication;
use super::reply::{Requester, response_subject};
use super::sparkplug::{is_birth, stamp_death};
use super::topic::{Patterns, put_subject, put_topic};
use crate::base::subject::{is_valid_literal, is_valid_subscription, matches};

fn subject_of(topic: &str) -> Vec<u8> {
    let mut subject = Vec::new();
    put_subject(&mut subject, topic.as_bytes()).unwrap();
    subject
}

/// As the specification says, but for its rule on `$`.
fn filter_matches(filter: &[&str], topic: &[&str]) -> bool {
    match (filter, topic) {
        (["#"], _) | ([], []) => true,
        ([wanted, filter @ ..], [level, topic @ ..]) => {
            [level, &"+"].contains(&wanted) && filter_matches(filter, topic)
        }
        _ => false,
    }
}

#[test]
fn each_topic_has_a_subject_of_its_own() {
    proptest!(|(topic in "[a/. *>\t\x7Fé2]{1,8}")| {
        let (subject, mut back) = (subject_of(&topic), Vec::new());
        prop_assert!(is_valid_literal(&subject) && put_topic(&mut back, &subject));
        prop_assert_eq!(back, topic.as_bytes());
    });
}

#[test]
fn patterns_match_what_their_filter_does() {
    proptest!(|(filter in r"((a|\+|\.|\*|)/){0,2}(a|\+|#|>)", topic in r"((a|\.|\*|)/){0,3}(a|>)")| {
        let (patterns, subject) = (Patterns::of(&filter).unwrap(), subject_of(&topic));
        prop_assert!(patterns.each().into_iter().all(is_valid_subscription));
        let count = patterns.each().into_iter().filter(|pattern| matches(pattern, &subject)).count();
        let [filter, topic] = [&filter, &topic].map(|text| Vec::from_iter(text.split('/')));
        prop_assert_eq!(count, usize::from(filter_matches(&filter, &topic)));
    });
}

#[test]
fn a_reply_subject_cannot_be_altered() {
    let key = hmac::Key::new(hmac::HMAC_SHA256, b"key");
    let requester = Requester { cid: 7, correlation: Vec::new(), subject: b"re.ply" };
    let reply = requester.reply_subject(1, &key);
    assert!(is_valid_literal(&reply));
    assert_eq!((response_subject(&reply), Requester::of(&reply, &key)), (&b"re.ply"[..], Some(requester)));
    assert_eq!(Requester::of(&[&reply, &b".other"[..]].concat(), &key), None);
    assert_eq!(response_subject(b"_INBOX.mqtt.1"), b"_INBOX.mqtt.1");
}

#[test]
fn sparkplug_knows_births_and_stamps_deaths() {
    let topics = ["spBv1.0/g/NBIRTH/n", "spBv1.0/g/DBIRTH/n/d", "spBv1.0/g/NBIRTH", "spBv1.0/g/NDATA/n", "g/NBIRTH/n"];
    assert_eq!(topics.map(|topic| is_birth(&subject_of(topic))), [true, true, false, false, false]);
    let stamped = |topic, payload: &'static [u8]| {
        let mut will = Publication { subject: subject_of(topic).into(), payload: payload.into(), ..Default::default() };
        stamp_death(&mut will, 9);
        will.payload
    };
    assert_eq!(stamped("spBv1.0/g/NDEATH/n", b"\x18\x05\x08\x01\x12\x01m"), &b"\x08\x09\x18\x05\x12\x01m"[..]);
    assert_eq!(stamped("spBv1.0/g/NDEATH/n", b"\x12\x09"), &b"\x12\x09"[..]);
    assert_eq!(stamped("spBv1.0/g/NDATA/n", b"\x08\x01"), &b"\x08\x01"[..]);
}
