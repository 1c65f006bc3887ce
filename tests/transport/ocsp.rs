//! A server staples what its authority says of it, and takes no client that the authority has revoked; a security
//! setting that it cannot enforce keeps it from starting. `openssl` is the responder, and the client that reads staples.

use std::net::TcpStream;
use std::thread;

use rcgen::{
    BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, SigningKey as _, date_time_ymd,
};
use x509_cert::der::asn1::{Any, BitString, OctetString};
use x509_cert::der::{Decode as _, Encode as _, Tag, Tagged as _};
use x509_ocsp::OcspResponse;

use crate::support::config::Config;
use crate::support::ocsp::{Answer, Responder, must_staple};
use crate::support::redirector::redirector;
use crate::support::tls::TlsStream;
use crate::support::{Server, TIMEOUT, skip_on_peer, wait_until};
use crate::transport::ws::Ws;

const BRIEF: Answer = Answer::Timed { age: 0, lifetime: 3 };

fn stapling(responder: &Responder, name: &str, more: &str) -> String {
    responder.tls(name, "handshake_first: true") + more
}

fn staple(responder: &Responder, server: &Server) -> String {
    responder.staple_at(server.addr(), "-tls1_3")
}

fn checking(responder: &Responder, keys: &str) -> String {
    responder.tls("server", &format!("verify: true, ocsp_peer {{ verify: true, ca_timeout: 60\n{keys}\n}}"))
}

fn gets_in(responder: &Responder, server: &Server, name: &str) -> bool {
    let stream = TlsStream::after_info(server.addr(), &responder.authority.client_config(Some(name)));
    stream.and_then(|(_, stream)| stream.login()).is_ok()
}

fn reload(config: &Config, server: &Server, text: &str) {
    let said = config.reload(server, text);
    assert!(said.contains("Reloaded server configuration"), "{said}");
}

#[test]
fn varz_has_the_figures_of_the_cache() {
    let responder = Responder::start();
    responder.issue("revoked", |_| ());
    responder.revoke("revoked");
    let config = Config::new(&checking(&responder, ""));
    let server = config.server().monitor().start();
    assert_eq!(["client", "client", "revoked"].map(|name| gets_in(&responder, &server, name)), [true, true, false]);
    let varz = server.get_json("/varz");
    assert_eq!(varz["tls_ocsp_peer_verify"], true);
    let expected = serde_json::json!({
        "cache_type": "local", "cache_hits": 1, "cache_misses": 2,
        "cached_responses": 2, "cached_good_responses": 1, "cached_revoked_responses": 1,
    });
    assert_eq!(varz["ocsp_peer_cache"], expected);
}

#[test]
fn the_mode_says_which_certificates_get_staples() {
    skip_on_peer("the_mode_says_which_certificates_get_staples");
    let responder = Responder::start();
    responder.issue("must", must_staple);
    responder.issue("revoked", must_staple);
    responder.revoke("revoked");
    responder.issue("bare", |params| params.custom_extensions.clear());
    let config = Config::new(&stapling(&responder, "server", ""));
    let server = config.server().start();
    assert_eq!((staple(&responder, &server).as_str(), responder.requests()), ("none", 0));
    for (name, keys, expected) in [
        ("must", "", "good"),
        ("must", "ocsp: false", "none"),
        ("must", "ocsp { mode: must }", "good"),
        ("server", "ocsp { mode: must }", "none"),
        ("server", "ocsp { mode: always }", "good"),
        ("revoked", "ocsp: true", "revoked"),
        ("bare", &format!("ocsp {{ mode: always, url: {:?} }}", responder.url()), "good"),
    ] {
        reload(&config, &server, &stapling(&responder, name, keys));
        assert_eq!(staple(&responder, &server), expected, "{name} {keys}");
    }
    server.await_stderr("has MustStaple but OCSP is disabled");
    assert_eq!(responder.staple_at(server.addr(), "-tls1_2"), "good");

    responder.issue("nowhere", |params| params.custom_extensions.clear());
    for (name, answer, error) in [
        ("revoked", Answer::SignedBy("ca"), "found existing OCSP status for certificate at"),
        ("nowhere", Answer::SignedBy("ca"), "no available ocsp servers"),
        ("server", Answer::Down, "exhausted ocsp servers"),
        ("server", Answer::SignedBy("client"), "not signed by the issuer"),
        ("server", Answer::Timed { age: 10, lifetime: 5 }, "has expired"),
    ] {
        responder.answer(answer);
        let said = config.reload(&server, &stapling(&responder, name, "ocsp { mode: always }"));
        assert!(said.contains("Failed to reload") && said.contains(error), "{said}");
        let finished = config.server().start_in_vain();
        assert!(finished.code == Some(1) && finished.stderr.contains(error), "{}", finished.stderr);
    }
    assert_eq!(staple(&responder, &server), "good", "a refused reload changes nothing");
}

#[test]
fn staples_outlive_a_reload_and_a_kill_without_the_responder() {
    skip_on_peer("staples_outlive_a_reload_and_a_kill_without_the_responder");
    let responder = Responder::start();
    responder.answer(Answer::GetOnly);
    let https = crate::support::free_port();
    let more = format!(
        "ocsp {{ mode: always }}\nhttps: \"127.0.0.1:{https}\"\njetstream {{ store_dir: {:?} }}\n\
         websocket {{ listen: \"127.0.0.1:-1\"\n{} }}",
        responder.authority.file("store"),
        responder.tls("server", "")
    );
    let text = stapling(&responder, "server", &more);
    let config = Config::new(&text);
    let mut server = config.server().start();
    assert_eq!(responder.requests(), 2, "POST and GET, for all listeners together");
    responder.answer(Answer::Down);
    let staples = |server: &Server| {
        [server.addr(), server.websocket_addr(), ([127, 0, 0, 1], https).into()]
            .map(|addr| responder.staple_at(addr, "-tls1_3"))
    };
    assert_eq!(staples(&server), ["good"; 3]);
    reload(&config, &server, &text);
    assert_eq!(staples(&server), ["good"; 3]);
    server.await_stderr("Bad OCSP status update for Client certificate");
    server.kill();
    let server = config.server().start();
    assert_eq!(staples(&server), ["good"; 3]);
}

#[test]
fn a_revocation_stops_the_server_unless_the_certificate_has_been_replaced() {
    skip_on_peer("a_revocation_stops_the_server_unless_the_certificate_has_been_replaced");
    let responder = Responder::start();
    responder.answer(BRIEF);
    let config = Config::new(&stapling(&responder, "server", "ocsp { mode: always }"));
    let mut server = config.server().start();
    responder.issue("next", |_| ());
    reload(&config, &server, &stapling(&responder, "next", "ocsp { mode: always }"));
    responder.revoke("server");
    wait_until("it is renewed twice", TIMEOUT, || server.stderr().matches("next.pem': good").count() >= 3);
    responder.revoke("next");
    assert_eq!(server.wait_exit(TIMEOUT).and_then(|status| status.code()), Some(1));
    server.await_stderr("next.pem': revoked");
}

#[test]
fn a_revocation_is_stapled_in_the_default_mode() {
    let responder = Responder::start();
    responder.issue("must", must_staple);
    responder.answer(BRIEF);
    let config = Config::new(&stapling(&responder, "must", ""));
    let server = config.server().start();
    responder.revoke("must");
    wait_until("the staple is renewed", TIMEOUT, || staple(&responder, &server) == "revoked");
}

/// The last response without its status, and signed again.
fn without_status(responder: &Responder) -> Result<Vec<u8>, Box<dyn std::error::Error>> {
    let key = KeyPair::from_pem(&std::fs::read_to_string(responder.authority.path("ca-key.pem"))?)?;
    let mut response = OcspResponse::from_der(&responder.last_response())?;
    let body = &mut response.response_bytes.as_mut().ok_or("no body")?.response;
    let mut basic = Vec::<Any>::from_der(body.as_bytes())?;
    let mut data = Vec::<Any>::from_der(&basic[0].to_der()?)?;
    let list = data.iter_mut().find(|field| field.tag() == Tag::Sequence).ok_or("no list")?;
    let mut singles = Vec::<Vec<Any>>::from_der(&list.to_der()?)?;
    singles[0].remove(1);
    *list = Any::encode_from(&singles)?;
    basic[0] = Any::encode_from(&data)?;
    basic[2] = Any::encode_from(&BitString::from_bytes(&key.sign(&data.to_der()?)?)?)?;
    *body = OctetString::new(basic.to_der()?)?;
    Ok(response.to_der()?)
}

#[test]
fn a_response_without_a_status_is_a_revocation() {
    let responder = Responder::start();
    let config = Config::new(&(checking(&responder, "") + "ocsp_cache: false"));
    let server = config.server().start();
    assert!(gets_in(&responder, &server, "client"));
    responder.answer(Answer::Fixed(without_status(&responder).expect("the response is well-formed")));
    assert!(!gets_in(&responder, &server, "client"));
    server.await_stderr("with CA status [revoked]");
}

#[test]
fn an_older_response_does_not_undo_a_revocation() {
    skip_on_peer("an_older_response_does_not_undo_a_revocation");
    let responder = Responder::start();
    responder.issue("must", must_staple);
    let store = format!("store_dir: {:?}", responder.authority.file("store"));
    let config = Config::new(&stapling(&responder, "must", &store));
    responder.revoke("must");
    responder.answer(Answer::Timed { age: 50, lifetime: 3600 });
    config.server().start().kill();
    for (is_good, age) in [(None, 0), (Some(true), 100)] {
        responder.set_good("must", is_good);
        responder.answer(Answer::Timed { age, lifetime: 3600 });
        let said = config.server().start_in_vain().stderr;
        assert!(said.contains("the certificate was revoked"), "{said}");
    }
    responder.answer(Answer::SignedBy("ca"));
    assert_eq!(staple(&responder, &config.server().start()), "good");
}

#[test]
fn no_handshake_goes_without_a_current_staple() {
    skip_on_peer("no_handshake_goes_without_a_current_staple");
    let responder = Responder::start();
    responder.answer(BRIEF);
    let config = Config::new(&stapling(&responder, "server", "ocsp { mode: always }"));
    let server = config.server().start();
    responder.answer(Answer::Held);
    let client = responder.authority.client_config(None);
    wait_until("the staple has expired", TIMEOUT, || TlsStream::first(server.addr(), &client).is_err());
    responder.answer(Answer::SignedBy("ca"));
    responder.release();
    wait_until("there is a new one", TIMEOUT, || staple(&responder, &server) == "good");
}

#[test]
fn only_a_current_response_of_the_authority_lets_a_client_in() {
    skip_on_peer("only_a_current_response_of_the_authority_lets_a_client_in");
    let (responder, foreign) = (Responder::start(), Responder::start());
    let for_ocsp =
        |params: &mut CertificateParams| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::OcspSigning];
    responder.issue("delegate", for_ocsp);
    responder.issue("retired", |params| {
        for_ocsp(params);
        params.not_after = date_time_ymd(2020, 1, 1);
    });
    foreign.issue("foreign", for_ocsp);
    for file in ["foreign.pem", "foreign-key.pem", "client.pem", "client-key.pem"] {
        let to = responder.authority.path(&file.replace("client", "stranger"));
        std::fs::copy(foreign.authority.path(file), to).expect("a file should be copied");
    }
    let config = Config::new(&(checking(&responder, "allow_when_ca_unreachable: true") + "ocsp_cache: false"));
    let server = config.server().start();
    assert!(gets_in(&responder, &server, "server"));
    let of_another = responder.last_response();
    assert!(gets_in(&responder, &server, "client"));
    let good = responder.last_response();
    let mut changed = good.clone();
    // The century in which it has been made.
    let at = changed.windows(3).position(|bytes| bytes == b"\x18\x0f2").expect("a response has times");
    changed[at + 3] ^= 1;
    for (answer, expected) in [
        (Answer::SignedBy("delegate"), true),
        (Answer::SignedBy("client"), false),
        (Answer::SignedBy("retired"), false),
        (Answer::SignedBy("foreign"), false),
        (Answer::Fixed(of_another), false),
        (Answer::Fixed(changed), false),
        (Answer::Fixed(good[..good.len() / 2].to_vec()), false),
        (Answer::Fixed(Vec::new()), false),
        (Answer::Fixed(vec![0x30, 3, 0x0a, 1, 3]), false),
        (Answer::Timed { age: 100, lifetime: 50 }, false),
        (Answer::Timed { age: 100, lifetime: 99 }, true),
        (Answer::GetOnly, true),
    ] {
        responder.answer(answer.clone());
        assert_eq!(gets_in(&responder, &server, "client"), expected, "{answer:?}");
    }
    server.await_stderr("TLS handshake error: client not OCSP valid");
    assert!(!gets_in(&responder, &server, "stranger"));
    assert_eq!(foreign.requests(), 0, "the responder of a certificate that is not trusted is not asked");
}

#[test]
fn the_keys_of_ocsp_peer_say_who_gets_in() {
    skip_on_peer("the_keys_of_ocsp_peer_say_who_gets_in");
    let responder = Responder::start();
    for (name, is_good) in [("revoked", Some(false)), ("unknown", None), ("new", Some(true))] {
        responder.issue(name, |_| ());
        responder.set_good(name, is_good);
    }
    responder.issue("bare", |params| params.custom_extensions.clear());
    responder.answer(Answer::Timed { age: 50, lifetime: 3600 });
    let store = format!("ocsp_cache {{ local_store: {:?} }}", responder.authority.file("cache"));
    let config = Config::new(&(checking(&responder, "") + &store));
    let mut server = config.server().start();
    let all = |server: &Server| ["client", "bare", "revoked", "unknown"].map(|name| gets_in(&responder, server, name));
    assert_eq!(all(&server), [true, true, false, false]);
    server.await_stderr("OCSP verify fail for [CN=revoked] with CA status [revoked]");
    responder.answer(Answer::Down);
    for (keys, expected, without_answer) in [
        ("unknown_is_good: true", [true, true, false, true], false),
        ("warn_only: true", [true; 4], true),
        ("allow_when_ca_unreachable: true", [true, true, false, false], true),
    ] {
        reload(&config, &server, &(checking(&responder, keys) + &store));
        let before = responder.requests();
        assert_eq!((all(&server), responder.requests()), (expected, before), "{keys}");
        assert_eq!(gets_in(&responder, &server, "new"), without_answer, "{keys}");
    }
    server.kill();
    let mut server = config.server().start();
    assert_eq!(all(&server), [true, true, false, true], "a revocation outlives the process");
    responder.set_good("revoked", None);
    responder.answer(Answer::SignedBy("ca"));
    reload(&config, &server, &(checking(&responder, "unknown_is_good: true") + &store));
    assert_eq!(all(&server), [true, true, false, true], "and a responder that has forgotten the certificate");

    // Until the authority takes it back.
    server.kill();
    let server = config.server().start();
    responder.set_good("revoked", Some(true));
    assert!(gets_in(&responder, &server, "revoked"));
    assert_eq!(std::fs::read_dir(responder.authority.path("cache")).expect("it has been made").count(), 0);

    responder.answer(Answer::Held);
    reload(&config, &server, &checking(&responder, "").replace("ca_timeout: 60", "ca_timeout: 0.05"));
    assert!(!gets_in(&responder, &server, "new"));
    server.await_stderr("timed out");
}

#[test]
fn clients_wait_for_their_own_response_only() {
    skip_on_peer("clients_wait_for_their_own_response_only");
    const CROWD: usize = 40;
    let responder = Responder::start();
    responder.issue("other", |_| ());
    let config = Config::new(&checking(&responder, ""));
    let server = config.server().start();
    responder.answer(Answer::Held);
    let client = responder.authority.client_config(Some("client"));
    let connect = |_| TlsStream::after_info(server.addr(), &client).expect("the handshake is made").1;
    let waiting: Vec<_> = (0..CROWD).map(connect).map(|stream| thread::spawn(|| stream.login().is_ok())).collect();
    wait_until("the responder is asked", TIMEOUT, || responder.requests() == 1);
    responder.answer(Answer::SignedBy("ca"));
    assert!(gets_in(&responder, &server, "other"));
    assert!(waiting.iter().all(|client| !client.is_finished()), "nobody is served before the response");
    responder.release();
    assert!(waiting.into_iter().all(|client| client.join().expect("it does not panic")));
    assert_eq!(responder.requests(), 3, "POST and GET for the crowd, and one for the other");
}

#[test]
fn a_revoked_authority_lets_nobody_in() {
    let responder = Responder::start();
    let path = |name| responder.authority.path(name);
    let mut middle = None;
    responder.issue("middle", |params| {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        middle = Some(params.clone());
    });
    let read = |name| std::fs::read_to_string(path(name)).expect("it has been written");
    let middle =
        Issuer::new(middle.expect("it has been issued"), KeyPair::from_pem(&read("middle-key.pem")).expect("a key"));
    let key = KeyPair::generate().expect("a key should be made");
    let below = CertificateParams::default().signed_by(&key, &middle).expect("a certificate should be signed");
    std::fs::write(path("below.pem"), below.pem() + &read("middle.pem")).expect("a chain should be written");
    std::fs::write(path("below-key.pem"), key.serialize_pem()).expect("a key should be written");
    let config = Config::new(&(checking(&responder, "") + "ocsp_cache: false"));
    let server = config.server().start();
    assert!(gets_in(&responder, &server, "below"));
    responder.revoke("middle");
    assert!(!gets_in(&responder, &server, "below"));
}

#[test]
fn clients_of_websocket_are_checked() {
    let responder = Responder::start();
    responder.revoke("client");
    let config = Config::new(&format!("websocket {{ listen: \"127.0.0.1:-1\"\n{} }}", checking(&responder, "")));
    let server = config.server().start();
    for (name, expected) in [("server", true), ("client", false)] {
        let socket = TcpStream::connect(server.websocket_addr()).expect("the port accepts");
        let stream = TlsStream::over(socket, &responder.authority.client_config(Some(name)));
        assert_eq!(stream.ok().and_then(|stream| Ws::try_over(stream.into_stream(), "")).is_some(), expected, "{name}");
    }
    server.await_stderr("client not OCSP valid");
}

#[test]
fn security_settings_without_effect_refuse_the_start_and_a_reload() {
    skip_on_peer("security_settings_without_effect_refuse_the_start_and_a_reload");
    let responder = Responder::start();
    let tls = |keys| responder.tls("server", keys);
    let off = tls("ocsp_peer: false, cert_match: \"\", ca_certs_match: []")
        + "ocsp: false, ocsp_cache: false, proxies { trusted: [] }";
    let config = Config::new(&off);
    let server = config.server().start();
    let key = nkeys::KeyPair::new_user().public_key();
    let link = |block: &str, keys: &str| {
        format!("{block} {{ name: C, listen: \"127.0.0.1:-1\", authorization {{ {keys} }} }}")
    };
    for (text, name) in [
        (tls("ocsp_peer: true"), "ocsp_peer: OCSP peer verification for client connections requires TLS verify"),
        (tls("verify: true, ca_certs_match: [ Company ]"), "cannot enforce ca_certs_match"),
        (format!("leafnodes {{ listen: \"127.0.0.1:-1\"\n{} }}", tls("cert_match: x")), "cannot enforce cert_match"),
        (tls("cert_store: WindowsCurrentUser"), "cert_store"),
        (link("cluster", "password: x"), "cluster: cannot enforce a password without a user name"),
        (link("cluster", "user: a, password: x, proxy_required: true"), "cluster: cannot enforce proxy_required"),
        (
            format!("leafnodes {{ authorization {{ user: a, password: \"\", nkey: {key} }} }}"),
            "would get in by its name alone",
        ),
        (link("gateway", "password: x"), "gateway: cannot enforce a password without a user name"),
        (link("gateway", "user: a, password: x, permissions { import: a }"), "gateway: cannot enforce permissions"),
    ] {
        let said = config.reload(&server, &text);
        assert!(said.contains("Failed to reload") && said.contains(name), "{said}");
        let finished = config.server().start_in_vain();
        assert!(finished.code == Some(1) && finished.stderr.contains(name), "{}", finished.stderr);
    }
}

#[test]
fn a_responder_that_has_moved_is_still_asked() {
    let responder = Responder::start();
    let [strict, lenient] = ["", "allow_when_ca_unreachable: true"]
        .map(|keys| Config::new(&(checking(&responder, keys) + "ocsp_cache: false")).server().start());
    for status in [301, 302, 303, 307, 308] {
        let url = redirector(None, status, &responder.url());
        let [good, revoked] = ["good", "revoked"].map(|name| format!("{name}-{status}"));
        responder.issue_naming(&url, &good, |_| ());
        responder.issue_naming(&url, &revoked, |_| ());
        responder.revoke(&revoked);
        assert!(gets_in(&responder, &strict, &good), "{status}");
        assert!(!gets_in(&responder, &lenient, &revoked), "{status}");
    }
}

#[test]
fn the_keys_of_ocsp_peer_say_how_old_a_response_may_be() {
    let responder = Responder::start();
    let config = Config::new(&checking(&responder, ""));
    let server = config.server().start();
    for (key, answer) in [
        ("allowed_clockskew", Answer::Timed { age: 500, lifetime: 1 }),
        ("cache_ttl_when_next_update_unset", Answer::OpenEnded { age: 500 }),
    ] {
        responder.answer(answer);
        for (seconds, expected) in [(1000, true), (100, false)] {
            reload(&config, &server, &checking(&responder, &format!("{key}: {seconds}")));
            assert_eq!(gets_in(&responder, &server, "client"), expected, "{key}: {seconds}");
        }
    }
}
