//! Paths that Go's `crypto/x509` takes or refuses, and why it does.

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa,
    KeyPair, KeyUsagePurpose, NameConstraints, SanType, date_time_ymd,
};
use rustls::AlertDescription;

use super::*;
use crate::wire::tls::algorithms::provider;

type Issuer = CertifiedIssuer<'static, KeyPair>;

fn params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

fn authority(name: &str) -> CertificateParams {
    with(params(name), |params| params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained))
}

fn with(mut params: CertificateParams, change: impl FnOnce(&mut CertificateParams)) -> CertificateParams {
    change(&mut params);
    params
}

fn root(params: CertificateParams) -> Issuer {
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

fn below(issuer: &Issuer, params: CertificateParams) -> Issuer {
    CertifiedIssuer::signed_by(params, KeyPair::generate().unwrap(), issuer).unwrap()
}

/// What comes of the first certificate of `path` when `trusted` are trusted: nothing, or the alert that the client
/// gets.
fn outcome(trusted: &[&Issuer], path: &[&Issuer]) -> Option<AlertDescription> {
    let trusted = trusted.iter().map(|one| one.der().clone()).collect();
    let verifier = Verifier::new(trusted, provider().signature_verification_algorithms);
    let path: Vec<CertificateDer<'_>> = path.iter().map(|one| one.der().clone()).collect();
    match verifier.verify_client_cert(&path[0], &path[1..], UnixTime::now()) {
        Ok(_) => None,
        Err(Error::InvalidCertificate(error)) => Some(error.into()),
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn who_is_trusted() {
    use AlertDescription::UnknownCA;
    let ca = root(authority("ca"));
    let namesake = root(authority("ca"));
    let client = below(&ca, params("joe"));
    assert_eq!(outcome(&[&ca], &[&client]), None);
    assert_eq!(outcome(&[&namesake], &[&client]), Some(UnknownCA), "another key of the same name");
    assert_eq!(outcome(&[&namesake, &ca], &[&client]), None);
    assert_eq!(outcome(&[&root(authority("other"))], &[&client]), Some(UnknownCA));
    assert_eq!(outcome(&[], &[&client]), Some(UnknownCA));
    assert_eq!(outcome(&[&ca], &[&below(&ca, authority("joe"))]), None, "a client that is an authority too");

    // What is trusted itself needs no signature, but signs for others only as an authority.
    for own in [root(params("own")), root(authority("own"))] {
        assert_eq!(outcome(&[&own], &[&own]), None);
        assert_eq!(outcome(&[&ca], &[&own]), Some(UnknownCA));
    }
    assert_eq!(outcome(&[&client], &[&client]), None);
    let plain = root(with(params("own"), |params| params.is_ca = IsCa::ExplicitNoCa));
    assert_eq!(outcome(&[&plain], &[&plain]), None);
    for signer in [
        root(params("own")),
        plain,
        root(with(authority("own"), |params| params.key_usages = vec![KeyUsagePurpose::DigitalSignature])),
    ] {
        assert_eq!(outcome(&[&signer], &[&below(&signer, params("joe"))]), Some(UnknownCA));
    }
}

#[test]
fn authorities_between() {
    use AlertDescription::{BadCertificate, CertificateExpired, UnknownCA};
    let ca = root(authority("ca"));
    let middle = below(&ca, authority("middle"));
    let low = below(&middle, authority("low"));
    let client = below(&low, params("joe"));
    assert_eq!(outcome(&[&ca], &[&client, &low, &middle]), None);
    assert_eq!(outcome(&[&ca], &[&client, &middle, &ca, &low]), None, "the order does not matter");
    assert_eq!(outcome(&[&ca], &[&client, &middle]), Some(UnknownCA));
    assert_eq!(outcome(&[&middle], &[&client, &low]), None);

    let no_authority = below(&ca, params("middle"));
    assert_eq!(outcome(&[&ca], &[&below(&no_authority, params("joe")), &no_authority]), Some(UnknownCA));
    let short = root(with(params("ca"), |params| params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0))));
    let middle = below(&short, authority("middle"));
    assert_eq!(outcome(&[&short], &[&below(&short, params("joe"))]), None);
    assert_eq!(outcome(&[&short], &[&below(&middle, params("joe")), &middle]), Some(BadCertificate));

    // Two that vouch for each other lead nowhere.
    let (one, two) = (root(authority("one")), root(authority("two")));
    let crossed = CertifiedIssuer::signed_by(authority("one"), KeyPair::generate().unwrap(), &two).unwrap();
    assert_eq!(outcome(&[&ca], &[&below(&crossed, params("joe")), &crossed, &two, &one]), Some(UnknownCA));

    let expired = |params| with(params, |params| params.not_after = date_time_ymd(2020, 1, 1));
    let later = |params| with(params, |params| params.not_before = date_time_ymd(3000, 1, 1));
    let old = root(expired(authority("ca")));
    for (trusted, client) in [
        (&ca, below(&ca, expired(params("joe")))),
        (&ca, below(&ca, later(params("joe")))),
        (&old, below(&old, params("joe"))),
    ] {
        assert_eq!(outcome(&[trusted], &[&client]), Some(CertificateExpired));
    }
    let for_use = |purpose, params| with(params, |params| params.extended_key_usages = vec![purpose]);
    use ExtendedKeyUsagePurpose::{Any, ClientAuth, ServerAuth};
    for (purpose, expected) in [(ClientAuth, None), (Any, None), (ServerAuth, Some(BadCertificate))] {
        assert_eq!(outcome(&[&ca], &[&below(&ca, for_use(purpose.clone(), params("joe")))]), expected);
        let ca = root(for_use(purpose, authority("ca")));
        assert_eq!(outcome(&[&ca], &[&below(&ca, params("joe"))]), expected);
    }

    let limits = NameConstraints {
        permitted_subtrees: vec![GeneralSubtree::DnsName("a.org".to_owned())],
        excluded_subtrees: Vec::new(),
    };
    let ca = root(with(authority("ca"), |params| params.name_constraints = Some(limits)));
    for (name, expected) in [("x.a.org", None), ("x.b.org", Some(BadCertificate))] {
        let names = vec![SanType::DnsName(name.try_into().unwrap())];
        assert_eq!(
            outcome(&[&ca], &[&below(&ca, with(params("joe"), |params| params.subject_alt_names = names))]),
            expected
        );
    }
    let mut odd = params("joe");
    let mut extension = rcgen::CustomExtension::from_oid_content(&[1, 2, 3, 4], vec![5, 0]);
    extension.set_criticality(true);
    odd.custom_extensions.push(extension);
    let ca = root(authority("ca"));
    assert_eq!(outcome(&[&ca], &[&below(&ca, odd)]), Some(BadCertificate));
}

fn extension(id: u64, value: &[u8], is_critical: bool) -> rcgen::CustomExtension {
    let mut extension = rcgen::CustomExtension::from_oid_content(&[2, 5, 29, id], value.to_vec());
    extension.set_criticality(is_critical);
    extension
}

fn constrained(
    params: CertificateParams,
    permitted: &[GeneralSubtree],
    excluded: &[GeneralSubtree],
) -> CertificateParams {
    let limits = NameConstraints { permitted_subtrees: permitted.to_vec(), excluded_subtrees: excluded.to_vec() };
    with(params, |params| params.name_constraints = Some(limits))
}

fn named(params: CertificateParams, name: &str) -> CertificateParams {
    with(params, |params| match name.contains('@') {
        true => params.subject_alt_names.push(SanType::Rfc822Name(name.try_into().unwrap())),
        false => params.subject_alt_names.extend(CertificateParams::new([name.to_owned()]).unwrap().subject_alt_names),
    })
}

/// Certificates with each exception that rcgen can make, which webpki by itself refuses.
fn exceptions() -> Vec<CertificateParams> {
    let extended =
        |id, value: &[u8]| with(params("joe"), |params| params.custom_extensions.push(extension(id, value, true)));
    vec![
        authority("joe"),
        with(params("joe"), |params| params.not_before = date_time_ymd(1950, 1, 1)),
        extended(32, &[0x30, 6, 0x30, 4, 6, 2, 0x2a, 3]),
        extended(37, &[0x30, 0]),
        extended(37, &[0x30, 6, 6, 4, 0x55, 0x1d, 0x25, 0]),
    ]
}

#[test]
fn only_exceptions_are_shown_as_copies() {
    let ca = root(authority("ca"));
    let is_copied = |one: &Issuer, role| Shown::new(Link::read(one.der()).unwrap(), role).unwrap().der != *one.der();
    let limited = constrained(authority("middle"), &[GeneralSubtree::IpAddress("10.0.0.0/8".parse().unwrap())], &[]);
    assert!(!is_copied(&below(&ca, named(params("joe"), "joe@a.org")), Role::Peer));
    assert!(!is_copied(&ca, Role::Authority) && !is_copied(&below(&ca, limited), Role::Authority));
    let (anchors, algorithms) =
        ([webpki::anchor_from_trusted_cert(ca.der()).unwrap()], provider().signature_verification_algorithms);
    for (i, params) in exceptions().into_iter().enumerate() {
        let client = below(&ca, params);
        let alone = EndEntityCert::try_from(client.der()).and_then(|own| {
            own.verify_for_usage(algorithms.all, &anchors, &[], UnixTime::now(), KeyUsage::client_auth(), None, None)
                .map(drop)
        });
        assert!(alone.is_err() && is_copied(&client, Role::Peer), "{i} is no exception any more");
        assert_eq!(outcome(&[&ca], &[&client]), None, "{i}");
    }
    let roomy = extension(19, &[0x30, 9, 1, 1, 0xff, 2, 4, 0x7f, 0xff, 0xff, 0xff], true);
    let middle = below(&ca, with(params("middle"), |params| params.custom_extensions.push(roomy)));
    assert_eq!(outcome(&[&ca], &[&below(&middle, params("joe")), &middle]), None);
}

/// An exception excuses nothing but itself.
#[test]
fn all_other_rules_hold_for_exceptions() {
    use AlertDescription::{BadCertificate, CertificateExpired, UnknownCA};
    let expired = |params| with(params, |params| params.not_after = date_time_ymd(2020, 1, 1));
    let odd = |params| with(params, |params| params.custom_extensions.push(extension(99, &[5, 0], true)));
    let ca = root(authority("ca"));
    for joe in exceptions().into_iter().chain([params("joe")]) {
        let joe = || named(joe.clone(), "joe.b.org");
        assert_eq!(outcome(&[&root(authority("ca"))], &[&below(&ca, joe())]), Some(UnknownCA));
        assert_eq!(outcome(&[&ca], &[&below(&ca, expired(joe()))]), Some(CertificateExpired));
        assert_eq!(outcome(&[&ca], &[&below(&ca, odd(joe()))]), Some(BadCertificate));
        let both = [GeneralSubtree::DnsName("a.org".to_owned()), GeneralSubtree::Rfc822Name("a.org".to_owned())];
        for (above, expected) in [
            (expired(authority("above")), CertificateExpired),
            (odd(authority("above")), BadCertificate),
            (params("above"), UnknownCA),
            (with(authority("above"), |it| it.key_usages = vec![KeyUsagePurpose::DigitalSignature]), UnknownCA),
            (
                with(authority("above"), |it| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth]),
                BadCertificate,
            ),
            (constrained(authority("above"), &both, &[]), BadCertificate),
        ] {
            let above = below(&ca, above);
            let client = below(&above, joe());
            assert_eq!(outcome(&[&ca], &[&client, &above]), Some(expected), "as an intermediate");
            assert_eq!(outcome(&[&above], &[&client]), Some(expected), "as trusted");
        }
    }
}

#[test]
fn names_of_all_kinds_are_constrained() {
    let ca = root(authority("ca"));
    let (dns, mail) =
        (|name: &str| GeneralSubtree::DnsName(name.to_owned()), GeneralSubtree::Rfc822Name("a.org".to_owned()));
    let ten = GeneralSubtree::IpAddress("10.0.0.0/8".parse().unwrap());
    for (limit, name, permitted, excluded) in [
        (dns("a.org"), "X.A.Org", true, true),
        (dns("a.org"), "ba.org", false, false),
        (dns(".a.org"), "a.org", false, false),
        (dns("x.a.org"), "*.a.org", false, true),
        (dns("a.org"), "node.1", false, false),
        (dns("nats"), "*.nats", true, true),
        (dns("a.org"), "*.*.a.org", true, true),
        (dns("127.0.0.1"), "localhost", false, false),
        (dns("a.org"), "-x.a.org", true, true),
        (ten.clone(), "10.1.2.3", true, true),
        (ten, "11.1.2.3", false, false),
        (mail.clone(), "joe@a.org", true, true),
        (mail, "joe@b.org", false, false),
    ] {
        let limit = [limit];
        for (middle, expected) in [
            (constrained(authority("m"), &limit, &[]), permitted),
            (constrained(authority("m"), &[], &limit), !excluded),
        ] {
            let middle = below(&ca, middle);
            let client = below(&middle, named(params("joe"), name));
            assert_eq!(outcome(&[&ca], &[&client, &middle]).is_none(), expected, "{limit:?} {name}");
            assert_eq!(outcome(&[&middle], &[&client]).is_none(), expected, "{limit:?} {name}");
        }
    }
    // Only a DNS name that is not UTF-8 is permitted.
    let latin = b"\x30\x09\xa0\x07\x30\x05\x82\x03m\xfcl";
    let middle = below(&ca, with(authority("m"), |params| params.custom_extensions.push(extension(30, latin, false))));
    assert!(outcome(&[&ca], &[&below(&middle, named(params("joe"), "b.org")), &middle]).is_some());
    // The directory name CN=joe is permitted.
    let joe = b"\x30\x16\xa0\x14\x30\x12\xa4\x10\x30\x0e\x31\x0c\x30\x0a\x06\x03\x55\x04\x03\x13\x03joe";
    let middle = below(&ca, with(authority("m"), |params| params.custom_extensions.push(extension(30, joe, false))));
    for (name, expected) in [("Joe", None), ("ann", Some(AlertDescription::BadCertificate))] {
        assert_eq!(outcome(&[&ca], &[&below(&middle, params(name)), &middle]), expected);
    }
}

/// The copy of a certificate, which lacks a constraint, does not pass for the original wherever it stands in a chain.
#[test]
fn a_copy_is_no_certificate() {
    let ca = root(authority("ca"));
    let limits = [GeneralSubtree::Rfc822Name("a.org".to_owned()), GeneralSubtree::DnsName("a.org".to_owned())];
    let middle = below(&ca, constrained(authority("middle"), &limits, &[]));
    let client = below(&middle, named(params("joe"), "joe@b.org"));
    let verifier = Verifier::new(vec![ca.der().clone()], provider().signature_verification_algorithms);
    let copy = Shown::new(Link::read(middle.der()).unwrap(), Role::Authority).unwrap().der;
    let original = middle.der().clone();
    for others in [vec![copy.clone()], vec![copy.clone(), original.clone()], vec![original, copy]] {
        assert!(verifier.verify_client_cert(client.der(), &others, UnixTime::now()).is_err());
    }
}

/// An authority that has been renewed serves beside its expired certificate, and a long bundle beside what is needed.
#[test]
fn the_search_for_a_path() {
    let key = KeyPair::generate().unwrap();
    let same_key = || KeyPair::from_pem(&key.serialize_pem()).unwrap();
    let expired = with(authority("ca"), |params| params.not_after = date_time_ymd(2020, 1, 1));
    let [old, ca] = [expired, authority("ca")].map(|params| CertifiedIssuer::self_signed(params, same_key()).unwrap());
    let middle = below(&ca, authority("middle"));
    let client = below(&middle, params("joe"));
    assert_eq!(outcome(&[&old, &ca], &[&client, &middle]), None);
    for (name, expected) in [("other", None), ("middle", Some(AlertDescription::BadCertificate))] {
        let bundle: Vec<_> = (0..2 * CANDIDATES_MAX).map(|_| root(authority(name))).collect();
        let path: Vec<_> = [&client].into_iter().chain(&bundle).chain([&middle]).collect();
        assert_eq!(outcome(&[&ca], &path), expected);
    }
}

#[test]
fn each_path_is_listed_once() {
    let top = root(authority("top"));
    let between = below(&top, authority("between"));
    let client = below(&between, params("client"));
    let trusted = [&top, &between, &top].map(|one| one.der().clone());
    let verifier = Verifier::new(trusted.to_vec(), provider().signature_verification_algorithms);
    let paths = verifier.paths(client.der(), &trusted[1..2], Purpose::Client, UnixTime::now(), 8).unwrap();
    assert_eq!(Vec::from_iter(paths.iter().map(Vec::len)), [2, 3]);
}
