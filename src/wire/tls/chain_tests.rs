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
