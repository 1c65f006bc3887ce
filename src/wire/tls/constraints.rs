//! The names that an authority may vouch for (RFC 5280, section 4.2.1.10), of the kinds that webpki cannot judge:
//! e-mail addresses, URIs and directory names. DNS names too, since it gives up at a name or a constraint such as
//! `*.nats` or `127.0.0.1`.
//!
//! Where the ways to read the rules differ, the stricter one holds: a permitted host of an address or URI means that
//! host alone, an excluded one means those below it too.

use std::mem::discriminant;
use std::net::IpAddr;

use x509_parser::prelude::{GeneralName, GeneralSubtree, NameConstraints, ParsedExtension, X509Name};

use super::link::Link;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Use {
    Permitted,
    Excluded,
}

/// Whether the names in a path, which begins with the peer's certificate, are such as those above them allow.
pub(super) fn are_kept(path: &[&Link<'_>]) -> bool {
    path.iter().enumerate().all(|(at, link)| {
        let subject = link.certificate.subject();
        let subject = subject.iter().next().map(|_| GeneralName::DirectoryName(subject.clone()));
        path[at + 1..].iter().flat_map(|above| above.extensions()).all(|says| match says {
            ParsedExtension::NameConstraints(says) => link.names().iter().chain(&subject).all(|name| allow(says, name)),
            _ => true,
        })
    })
}

/// A name that cannot be read is never allowed.
fn allow(constraints: &NameConstraints<'_>, name: &GeneralName<'_>) -> bool {
    let is_readable = match name {
        GeneralName::DNSName(name) => is_domain(name),
        GeneralName::IPAddress(address) => return matches!(address.len(), 4 | 16),
        GeneralName::RFC822Name(name) => mailbox(name).is_some(),
        GeneralName::URI(name) => host_of(name).is_some(),
        GeneralName::DirectoryName(_) => true,
        _ => return true,
    };
    let covered = |subtrees: &Option<Vec<GeneralSubtree<'_>>>, of| -> Vec<bool> {
        let same_kind = subtrees.iter().flatten().filter(|limit| discriminant(&limit.base) == discriminant(name));
        same_kind.map(|limit| covers(&limit.base, name, of)).collect()
    };
    let permitted = covered(&constraints.permitted_subtrees, Use::Permitted);
    is_readable
        && (permitted.is_empty() || permitted.contains(&true))
        && !covered(&constraints.excluded_subtrees, Use::Excluded).contains(&true)
}

fn covers(limit: &GeneralName<'_>, name: &GeneralName<'_>, of: Use) -> bool {
    match (limit, name) {
        (GeneralName::RFC822Name(limit), GeneralName::RFC822Name(name)) => {
            mailbox(name).is_some_and(|(own, own_host)| match limit.rsplit_once('@') {
                Some((local, host)) => local == own && host.eq_ignore_ascii_case(own_host),
                None => is_host(own_host, limit, of),
            })
        }
        (GeneralName::DNSName(limit), GeneralName::DNSName(name)) => {
            // A wildcard may stand for a name that is excluded.
            let parent = |name: &str| name.split_once('.').map(|(_, rest)| rest.to_ascii_lowercase());
            is_below(name, limit) || (of == Use::Excluded && name.starts_with("*.") && parent(name) == parent(limit))
        }
        (GeneralName::URI(limit), GeneralName::URI(name)) => host_of(name).is_some_and(|host| is_host(host, limit, of)),
        (GeneralName::DirectoryName(limit), GeneralName::DirectoryName(name)) => parts(name).starts_with(&parts(limit)),
        _ => false,
    }
}

/// Types and values of a directory name, whatever their case and their type of string.
fn parts(name: &X509Name<'_>) -> Vec<Vec<[Vec<u8>; 2]>> {
    let parts = name.iter().map(|part| {
        part.iter().map(|pair| [pair.attr_type().as_bytes().to_vec(), pair.as_slice().to_ascii_lowercase()]).collect()
    });
    parts.collect()
}

fn is_domain(name: &str) -> bool {
    name.split('.').all(|label| !label.is_empty() && label.bytes().all(|byte| (33..127).contains(&byte)))
}

/// The parts of an address before and behind the sign.
fn mailbox(address: &str) -> Option<(&str, &str)> {
    address.rsplit_once('@').filter(|(local, host)| !local.is_empty() && is_domain(host))
}

/// The host of a URI, if it has one with a name.
fn host_of(uri: &str) -> Option<&str> {
    let authority = uri.split_once("://")?.1.split(['/', '?', '#']).next()?;
    let host = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
    let host = if host.ends_with(']') { host } else { host.split_once(':').map_or(host, |(host, _)| host) };
    (is_domain(host) && !host.starts_with('[') && host.parse::<IpAddr>().is_err()).then_some(host)
}

/// Whether `host` is `limit`, or below it if the limit begins with a point or excludes.
fn is_host(host: &str, limit: &str, of: Use) -> bool {
    let means_one = of == Use::Permitted && !limit.is_empty() && !limit.starts_with('.');
    if means_one { host.eq_ignore_ascii_case(limit) } else { is_below(host, limit) }
}

/// Whether `name` is `limit` or below it; not the same if the limit begins with a point.
fn is_below(name: &str, limit: &str) -> bool {
    let (name, limit) = (name.to_ascii_lowercase(), limit.to_ascii_lowercase());
    let below = |limit: &str| name.strip_suffix(limit).is_some_and(|rest| rest.ends_with('.'));
    match limit.strip_prefix('.') {
        _ if limit.is_empty() => true,
        Some(limit) => below(limit),
        None => name == limit || below(&limit),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_limits() {
        use GeneralName::{DNSName as Dns, IPAddress as Ip, RFC822Name as Mail, URI};
        let of = |permitted: &[GeneralName<'static>], excluded: &[GeneralName<'static>], name: GeneralName<'static>| {
            let [permitted_subtrees, excluded_subtrees] = [permitted, excluded]
                .map(|limits| Some(limits.iter().map(|base| GeneralSubtree { base: base.clone() }).collect()));
            allow(&NameConstraints { permitted_subtrees, excluded_subtrees }, &name)
        };
        for (limit, name, permitted, excluded) in [
            (Mail("a.org"), Mail("joe@a.org"), true, true),
            (Mail("a.org"), Mail("joe@x.a.org"), false, true),
            (Mail(".a.org"), Mail("joe@x.a.org"), true, true),
            (Mail("joe@a.org"), Mail("joe@A.org"), true, true),
            (Mail("joe@a.org"), Mail("Joe@a.org"), false, false),
            (URI("a.org"), URI("spiffe://a.org/joe"), true, true),
            (URI("a.org"), URI("https://u@a.org:80?x"), true, true),
            (URI("a.org"), URI("https://b.org/a.org"), false, false),
        ] {
            assert_eq!(of(std::slice::from_ref(&limit), &[], name.clone()), permitted, "{limit:?} permits {name:?}");
            assert_eq!(!of(&[], std::slice::from_ref(&limit), name.clone()), excluded, "{limit:?} excludes {name:?}");
        }
        // Limits for one kind say nothing of others, but what cannot be read is refused.
        assert!(of(&[Dns("a.org")], &[], Mail("joe@b.org")));
        for name in
            [Dns("a..org"), Dns("a.org."), Mail("joe"), URI("urn:x"), URI("https://[::1]/"), URI("https://1.2.3.4")]
        {
            assert!(!of(&[Ip(&[0; 8])], &[], name.clone()), "{name:?}");
        }
    }
}
