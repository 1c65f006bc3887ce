//! Lines between servers are read as the reference writes them, and written the same again.

use proptest::prelude::*;

use super::*;
use crate::wire::message::Tail;

const ROUTE: Dialect = Dialect { has_origins: true, has_origins_in_unsub: true, ..Dialect::GATEWAY };
const DEDICATED: Dialect = Dialect { names_accounts: false, ..ROUTE };

fn command(text: &str, dialect: Dialect) -> Command<'_> {
    match parse(text.as_bytes(), dialect) {
        Ok(Step::Done(command, used)) if used == text.len() => command,
        other => panic!("{text:?}: {other:?}"),
    }
}

fn shown(parts: &[&[u8]]) -> String {
    String::from_utf8_lossy(&parts.join(&b'/')).into_owned()
}

#[test]
fn messages_in_all_shapes() {
    for (dialect, text, parts, has_tail) in [
        (ROUTE, "RMSG A a.b 2\r\nhi\r\n", "/A/a.b//", true),
        (ROUTE, "RMSG A a r.e 2\r\nhi\r\n", "/A/a/r.e/", true),
        (ROUTE, "RMSG A a | w v 2\r\nhi\r\n", "/A/a//wv", false),
        (ROUTE, "RMSG A a + r.e w 2\r\nhi\r\n", "/A/a/r.e/w", false),
        (ROUTE, "HMSG A a 12 14\r\nNATS/1.0\r\n\r\nhi\r\n", "/A/a//", true),
        (ROUTE, "LMSG L A a + r w 0 2\r\nhi\r\n", "L/A/a/r/w", false),
        (ROUTE, "LMSG L A a 0 0\r\n\r\n", "L/A/a//", false),
        (ROUTE, "RMSG A in $JS.ACK.s.c.1.1.1.0.0@a.b 2\r\nhi\r\n", "/A/in/$JS.ACK.s.c.1.1.1.0.0@a.b/", true),
        (DEDICATED, "LMSG L a 12 14\r\nNATS/1.0\r\n\r\nhi\r\n", "L//a//", true),
        (DEDICATED, "RMSG a r 2\r\nhi\r\n", "//a/r/", true),
        (Dialect::LEAF, "LMSG a | w 2\r\nhi\r\n", "//a//w", false),
        (Dialect::LEAF, "HMSG a r 12 14\r\nNATS/1.0\r\n\r\nhi\r\n", "//a/r/", true),
    ] {
        let Command::Message(routed) = command(text, dialect) else { panic!("{text:?}") };
        let Routed { origin, account, subject, reply, header_bytes, .. } = routed;
        assert_eq!(shown(&[origin, account, subject, reply, &routed.queues.concat()]), parts);
        assert_eq!(routed.tail.is_some(), has_tail, "{text:?}");
        let (reply, subject, to) =
            split_shown_subject(reply).map_or((reply, subject, &b""[..]), |(reply, shown)| (reply, shown, subject));
        let (mut buffer, mut out) = (Vec::new(), Vec::new());
        let (argument_bytes, tail) = Tail::rebuilt(&mut buffer, reply, routed.size_text, routed.body, None);
        let message = Message { subject, to, reply_bytes: reply.len(), header_bytes, argument_bytes, tail };
        let envelope = Envelope { origin, queues: &routed.queues, ..Envelope::default() };
        envelope.write(&mut out, dialect, account, &message);
        assert_eq!(shown(&[&out]), text);
        assert!(out.len() <= envelope.bytes_max(account, &message));
    }
    assert!(matches!(command("rmsg  A  foo  0 \n\r\n", ROUTE), Command::Message(Routed { tail: None, .. })));
}

#[test]
fn interest_in_all_shapes() {
    for (dialect, text, parts, weight) in [
        (ROUTE, "RS+ A a.*\r\n", "/A/a.*/", 1),
        (ROUTE, "RS+ A a w 7\r\n", "/A/a/w", 7),
        (ROUTE, "RS- A a\r\n", "/A/a/", 0),
        (ROUTE, "LS- L A a w\r\n", "L/A/a/w", 0),
        (DEDICATED, "LS+ L a\r\n", "L//a/", 1),
        (Dialect::LEAF, "LS+ a w 2\r\n", "//a/w", 2),
        (Dialect::LEAF, "LS- a w\r\n", "//a/w", 0),
    ] {
        let Command::Interest(line) = command(text, dialect) else { panic!("{text:?}") };
        assert_eq!(shown(&[line.origin, line.account, line.subject, line.queue.unwrap_or_default()]), parts);
        let mut out = Vec::new();
        line.write(&mut out, dialect);
        assert_eq!((line.weight, &*shown(&[&out])), (weight, text));
    }
}

#[test]
fn switches_of_the_interest_mode_are_told_from_gossip() {
    let json = br#"{"server_id":"","gateway":"C1","gateway_cmd":3,"gateway_cmd_payload":"QQ=="}"#;
    assert_eq!(ModeSwitch::read(json), Some(ModeSwitch { account: b"A".to_vec(), is_complete: true }));
    assert_eq!(ModeSwitch::read(br#"{"gateway":"C1","gateway_cmd":1}"#), None);
}

#[test]
fn what_is_not_whole_waits_and_what_is_wrong_is_refused() {
    let text = b"RMSG A foo.bar 5\r\nhello\r\n";
    for end in 0..text.len() {
        assert!(matches!(parse(&text[..end], ROUTE), Ok(Step::More(_))), "{end}");
    }
    for wrong in [
        "RS+ A\r\n",
        "RS+ A b c\r\n",
        "RS+ A b c x\r\n",
        "RMSG A 5\r\n",
        "RMSG A b c d 5\r\n",
        "RMSG A b +5\r\n",
        "HMSG A b 6 5\r\nhello\r\n",
    ] {
        assert_eq!(parse(wrong.as_bytes(), ROUTE), Err(ParseError::Arguments), "{wrong:?}");
    }
    for (wrong, dialect) in [("SUB a 1\r\n", ROUTE), ("RMSG A b 5\r\nhelloxx", ROUTE), ("RS+ A b\r\n", Dialect::LEAF)] {
        assert_eq!(parse(wrong.as_bytes(), dialect), Err(ParseError::UnknownOperation), "{wrong:?}");
    }
    assert_eq!(parse(b"RMSG A b 99999999999\r\n", ROUTE), Err(ParseError::Payload(99_999_999_999)));
    assert_eq!(parse(&[b'x'; LINE_BYTES_MAX], ROUTE), Err(ParseError::ControlLine));
}

proptest! {
    /// Whatever the hot path takes, the whole parser reads the same way.
    #[test]
    fn the_short_cut_agrees(text in "[RH]MSG A [a|+2]{1,3}( [a|+2\t]{0,2}){0,2}( [012])? 2\r?\nhi\r\n") {
        let whole = parse(text.as_bytes(), ROUTE);
        if let Some(short) = parse_canonical(text.as_bytes(), &ROUTE.beginning(b"A"), ROUTE) {
            let Ok(Step::Done(Command::Message(routed), used)) = whole else { panic!("{whole:?}") };
            let expected = (short.message.subject, short.message.reply(), Some(short.message.inline_tail()), short.command_bytes());
            prop_assert_eq!(routed.header_bytes, short.message.header_bytes);
            prop_assert_eq!((routed.subject, routed.reply, routed.tail, used), expected);
        }
    }
}
