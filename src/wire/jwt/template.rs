//! Permissions of a signing key's users: subjects in which something of the user or the account is put.

use crate::base::subject;

/// Subjects that the templates of one list may add to it: every tag of a user makes one, for each time tags are asked for.
const SUBJECTS_MAX: usize = 4096;
/// Bytes that are written, and tags that are looked at, for one list. Other logins wait meanwhile.
const WORK_MAX: usize = 4 << 20;
const TOO_MANY: &str = "the templates of the signing key become too many subjects, or too long ones";

/// What templates take from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Values<'a> {
    /// Name of the user.
    pub(crate) name: &'a str,
    /// Public key of the user.
    pub(crate) subject: &'a str,
    /// Tags of the user.
    pub(crate) tags: &'a [String],
    /// Name of the account.
    pub(crate) account_name: &'a str,
    /// Public key of the account.
    pub(crate) account_subject: &'a str,
    /// Tags of the account.
    pub(crate) account_tags: &'a [String],
}

/// The subjects that the templates among `list` become; others stay. A template for which there is no value, or whose
/// value makes no subject, becomes none.
///
/// # Errors
/// When a function is not known or makes too many subjects; and, if `strict`, when a template becomes no subject.
pub(crate) fn expand(list: &[String], values: &Values<'_>, strict: bool) -> Result<Vec<String>, &'static str> {
    let (mut subjects, mut room, mut work) = (Vec::new(), SUBJECTS_MAX, 0);
    for template in list {
        if !template.contains("{{") {
            subjects.push(template.clone());
            continue;
        }
        let made = substitute(template, values, &mut work)?;
        room = room.checked_sub(made.len().saturating_sub(1)).ok_or(TOO_MANY)?;
        let (good, bad): (Vec<_>, Vec<_>) = made.into_iter().partition(|text| is_subject(text));
        if strict && (good.is_empty() || !bad.is_empty()) {
            return Err("a denied subject of the signing key's template cannot be made");
        }
        subjects.extend(good);
    }
    Ok(subjects)
}

/// A subject alone: blanks of a value would make a queue group of its end.
fn is_subject(text: &str) -> bool {
    subject::is_valid_subscription(text.as_bytes()) && !text.bytes().any(|byte| byte.is_ascii_whitespace())
}

fn substitute(template: &str, values: &Values<'_>, work: &mut usize) -> Result<Vec<String>, &'static str> {
    let mut made = vec![String::new()];
    let mut rest = template;
    while let Some((before, after)) = rest.split_once("{{") {
        let (call, after) = after.split_once("}}").ok_or("a template of the signing key has no end")?;
        let found = function(call, values)?;
        let count = made.len().saturating_mul(found.len());
        if count > SUBJECTS_MAX {
            return Err(TOO_MANY);
        }
        let (begun, added) =
            (made.iter().map(String::len).sum::<usize>(), found.iter().map(|it| it.len()).sum::<usize>());
        let bytes = begun * found.len() + count * (before.len() + 1) + added * made.len();
        spend(work, bytes + values.tags.len() + values.account_tags.len())?;
        made = made.iter().flat_map(|begun| found.iter().map(move |value| format!("{begun}{before}{value}"))).collect();
        rest = after;
    }
    spend(work, made.len() * rest.len())?;
    made.iter_mut().for_each(|text| text.push_str(rest));
    Ok(made)
}

fn spend(work: &mut usize, more: usize) -> Result<(), &'static str> {
    *work += more;
    if *work > WORK_MAX { Err(TOO_MANY) } else { Ok(()) }
}

/// The facts of the account that a subject depends on: `None` for its name, or what its tags have before their first colon.
pub(crate) fn account_inputs(subject: &str) -> impl Iterator<Item = Option<String>> {
    subject.split("}}").filter_map(|part| {
        let call = part.split_once("{{")?.1.trim().to_ascii_lowercase();
        let key =
            || Some(call.strip_prefix("account-tag(")?.strip_suffix(')')?.trim().split(':').next().map(str::to_owned));
        (call == "account-name()").then_some(None).or_else(key)
    })
}

fn function<'a>(call: &str, values: &Values<'a>) -> Result<Vec<&'a str>, &'static str> {
    let call = call.trim().to_ascii_lowercase();
    let tagged = |tags: &'a [String], function: &str| -> Option<Vec<&'a str>> {
        let prefix = format!("{}:", call.strip_prefix(function)?.strip_suffix(')')?.trim());
        Some(tags.iter().filter_map(|tag| tag.strip_prefix(&prefix)).collect())
    };
    match call.as_str() {
        "name()" => Ok(vec![values.name]),
        "subject()" => Ok(vec![values.subject]),
        "account-name()" => Ok(vec![values.account_name]),
        "account-subject()" => Ok(vec![values.account_subject]),
        _ => tagged(values.tags, "tag(")
            .or_else(|| tagged(values.account_tags, "account-tag("))
            .ok_or("a template of the signing key has an unknown function"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(list: &[&str]) -> Vec<String> {
        list.iter().map(ToString::to_string).collect()
    }

    /// What nats-server makes of the same templates.
    #[test]
    fn templates() {
        let (tags, account_tags) = (texts(&["x:1", "x:2", "y:bad token"]), texts(&["z:zz"]));
        let values = Values {
            name: "usr",
            subject: "UA",
            tags: &tags,
            account_name: "acc",
            account_subject: "AA",
            account_tags: &account_tags,
        };
        for (template, expected) in [
            ("plain.>", &["plain.>"][..]),
            ("p.{{name()}}", &["p.usr"]),
            ("in{{Name()}}x", &["inusrx"]),
            ("{{subject()}}.{{account-name()}}.{{account-subject()}}", &["UA.acc.AA"]),
            ("{{name()}}.{{tag(x)}}", &["usr.1", "usr.2"]),
            ("{{tag(x)}}.{{tag(X)}}", &["1.1", "1.2", "2.1", "2.2"]),
            ("{{account-tag(z)}}", &["zz"]),
            ("a.{{name()}} q", &[]),
            ("{{tag(none)}}", &[]),
            ("{{tag(y)}}.b", &[]),
        ] {
            assert_eq!(expand(&texts(&[template]), &values, false), Ok(texts(expected)), "{template}");
            assert_eq!(expand(&texts(&[template]), &values, true).is_err(), expected.is_empty(), "{template}");
        }
        for wrong in ["{{foo()}}", "{{name()", "{{}}", "{{tag(x}}"] {
            assert!(expand(&texts(&[wrong]), &values, false).is_err(), "{wrong}");
        }
        let many: Vec<String> = (0..100).map(|n| format!("x:{n}")).collect();
        let values = Values { tags: &many, ..values };
        assert!(expand(&texts(&["{{tag(x)}}.{{tag(x)}}"]), &values, false).is_err());
        let repeated =
            |template: &str, times| expand(&vec![template.to_owned(); times], &values, false).map(|it| it.len());
        assert_eq!(repeated("{{tag(x)}}", 40), Ok(4000));
        assert_eq!(repeated("{{name()}}", 5000), Ok(5000));
        for (template, times) in [
            ("{{tag(x)}}".to_owned(), 42),
            ("{{name()}}".repeat(10_000), 1),
            ("{{tag(x)}}".to_owned() + &"a".repeat(50_000), 1),
        ] {
            assert_eq!(repeated(&template, times), Err(TOO_MANY));
        }
        let nameless = Values { name: "", ..values };
        assert_eq!(expand(&texts(&["p.{{name()}}"]), &nameless, false), Ok(Vec::new()));
    }
}
