//! Names that an authority may vouch for (RFC 5280, section 4.2.1.10).
//!
//! Where the ways to read the rules differ, the stricter one holds: a permitted host of an address or URI means that
//! host alone, an excluded one means those below it too.

use std::net::IpAddr;

use x509_parser::prelude::{GeneralName, NameConstraints};

/// What an authority is limited to.
#[derive(Debug)]
pub(super) struct Subtrees<'a> {
    permitted: Vec<GeneralName<'a>>,
    excluded: Vec<GeneralName<'a>>,
    /// None is of a kind that is passed over here.
    pub(super) are_all_known: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Use {
    Permitted,
    Excluded,
}

/// Whether names of this kind are looked at.
pub(super) fn is_kind_known(name: &GeneralName<'_>) -> bool {
    matches!(
        name,
        GeneralName::DNSName(_) | GeneralName::RFC822Name(_) | GeneralName::URI(_) | GeneralName::IPAddress(_)
    )
}

impl<'a> Subtrees<'a> {
    pub(super) fn of(constraints: &NameConstraints<'a>) -> Self {
        let [permitted, excluded] = [&constraints.permitted_subtrees, &constraints.excluded_subtrees]
            .map(|subtrees| subtrees.iter().flatten().map(|subtree| subtree.base.clone()).collect::<Vec<_>>());
        let are_all_known = permitted.iter().chain(&excluded).all(is_kind_known);
        Self { permitted, excluded, are_all_known }
    }

    /// Whether a certificate with these names may stand below. A name that cannot be read may not.
    pub(super) fn allow(&self, names: &[GeneralName<'_>]) -> bool {
        names.iter().filter(|name| is_kind_known(name)).all(|name| {
            let is_same_kind =
                |other: &&GeneralName<'_>| std::mem::discriminant(*other) == std::mem::discriminant(name);
            let mut permitted = self.permitted.iter().filter(is_same_kind).peekable();
            is_readable(name)
                && (permitted.peek().is_none() || permitted.any(|limit| covers(limit, name, Use::Permitted)))
                && !self.excluded.iter().filter(is_same_kind).any(|limit| covers(limit, name, Use::Excluded))
        })
    }
}

fn covers(limit: &GeneralName<'_>, name: &GeneralName<'_>, of: Use) -> bool {
    match (limit, name) {
        (GeneralName::DNSName(limit), GeneralName::DNSName(name)) => {
            // A wildcard may stand for a name that is excluded.
            let below = |name: &str| name.split_once('.').map(|(_, rest)| rest.to_ascii_lowercase());
            is_below(name, limit) || (of == Use::Excluded && name.starts_with("*.") && below(name) == below(limit))
        }
        (GeneralName::RFC822Name(limit), GeneralName::RFC822Name(name)) => {
            match (limit.rsplit_once('@'), mailbox(name)) {
                (Some((local, host)), Some((own, own_host))) => local == own && host.eq_ignore_ascii_case(own_host),
                (None, Some((_, host))) => is_host(host, limit, of),
                (_, None) => of == Use::Excluded,
            }
        }
        (GeneralName::URI(limit), GeneralName::URI(name)) => {
            host_of(name).map_or(of == Use::Excluded, |host| is_host(host, limit, of))
        }
        (GeneralName::IPAddress(limit), GeneralName::IPAddress(name)) => {
            let (address, mask) = limit.split_at(limit.len() / 2);
            let bytes = name.iter().zip(address.iter().zip(mask));
            name.len() * 2 == limit.len() && bytes.into_iter().all(|(own, (byte, mask))| own & mask == byte & mask)
        }
        _ => false,
    }
}

fn is_readable(name: &GeneralName<'_>) -> bool {
    match name {
        GeneralName::DNSName(name) => is_domain(name),
        GeneralName::RFC822Name(name) => mailbox(name).is_some(),
        GeneralName::URI(name) => host_of(name).is_some(),
        GeneralName::IPAddress(address) => matches!(address.len(), 4 | 16),
        _ => false,
    }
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
            let subtrees = Subtrees { permitted: permitted.to_vec(), excluded: excluded.to_vec(), are_all_known: true };
            subtrees.allow(&[name])
        };
        for (limit, name, permitted, excluded) in [
            (Dns("a.org"), Dns("a.org"), true, true),
            (Dns("a.org"), Dns("X.A.Org"), true, true),
            (Dns("a.org"), Dns("ba.org"), false, false),
            (Dns(".a.org"), Dns("a.org"), false, false),
            (Dns(".a.org"), Dns("x.a.org"), true, true),
            (Dns(""), Dns("a.org"), true, true),
            (Dns("x.a.org"), Dns("*.a.org"), false, true),
            (Mail("a.org"), Mail("joe@a.org"), true, true),
            (Mail("a.org"), Mail("joe@x.a.org"), false, true),
            (Mail(".a.org"), Mail("joe@x.a.org"), true, true),
            (Mail("joe@a.org"), Mail("joe@A.org"), true, true),
            (Mail("joe@a.org"), Mail("Joe@a.org"), false, false),
            (URI("a.org"), URI("spiffe://a.org/joe"), true, true),
            (URI("a.org"), URI("https://u@a.org:80?x"), true, true),
            (URI("a.org"), URI("https://b.org/a.org"), false, false),
            (Ip(&[10, 0, 0, 0, 255, 0, 0, 0]), Ip(&[10, 1, 2, 3]), true, true),
            (Ip(&[10, 0, 0, 0, 255, 0, 0, 0]), Ip(&[11, 1, 2, 3]), false, false),
            (Ip(&[10, 0, 0, 0, 255, 0, 0, 0]), Ip(&[10; 16]), false, false),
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
