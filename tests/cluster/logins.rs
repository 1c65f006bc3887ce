//! Who gets in, and into which account: each listener with each certificate and each CONNECT, under each way to
//! configure users. The verdicts are those of the reference. After a reload only those stay who would get in again.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use async_nats::ConnectOptions;
use data_encoding::BASE64URL_NOPAD;
use nkeys::KeyPair;
use serde_json::{Value, json};

use crate::cluster::callouts::service::{Service, admission, refusal};
use crate::cluster::nodes::Kind::{self, Leat, Reference};
use crate::cluster::sites::{Site, tls};
use crate::support::tls::{Authority, TlsStream, clear_line};
use crate::support::{TIMEOUT, free_port, jwt, side_by_side, wait_until};

const MAP: &str = "verify_and_map: true";
/// The last two are there if the file says `%mqtt%` for a port.
const LISTENERS: [&str; 6] = ["client", "websocket", "leafnode", "leafnode-websocket", "mqtt", "mqtt-websocket"];

/// The account of each login that is connected, by `listener/certificate/proof`.
type Verdicts = BTreeMap<String, String>;

trait Stream: Read + Write {}
impl<T: Read + Write> Stream for T {}

/// Keys of the `tls` blocks for clients, WebSocket and leafnodes; keys of `leafnodes`; the rest of the file.
#[derive(Clone, Copy)]
struct Setup<'a>([&'a str; 3], &'a str, &'a str);

struct Credentials {
    authority: Authority,
    nkey: KeyPair,
    operator: jwt::World,
    /// The account into which the service of an auth callout puts users, where there is an operator.
    guests: KeyPair,
    /// Signing keys of the operator and of its account.
    signers: [KeyPair; 2],
}

/// A server with all listeners.
struct Host<'a> {
    site: Site,
    /// For leafnodes, and for MQTT.
    ports: [u16; 2],
    credentials: &'a Credentials,
}

impl Credentials {
    fn new() -> Self {
        Self {
            authority: Authority::new(),
            nkey: KeyPair::new_user(),
            operator: jwt::World::new(),
            guests: KeyPair::new_account(),
            signers: [KeyPair::new_operator(), KeyPair::new_account()],
        }
    }

    /// An account for each kind of user.
    fn accounts(&self) -> String {
        let hash = bcrypt::hash("x", 4).expect("the cost is valid");
        format!(
            r#"accounts {{
              CERT {{ users: [{{user: "client@example.org"}}] }}
              BOTH {{ users: [{{user: localhost, password: x}}] }}
              PASS {{ users: [{{user: plain, password: x}}] }}
              HASH {{ users: [{{user: hashed, password: "{hash}"}}] }}
              NKEY {{ users: [{{nkey: {}}}] }}
              WEB {{ users: [{{user: web, allowed_connection_types: [WEBSOCKET, LEAFNODE_WS]}}] }}
              GUEST {{ users: [{{user: guest}}] }}
            }}
            "#,
            self.nkey.public_key()
        )
    }

    /// An operator that requires signing keys, and its account.
    fn strict_operator(&self) -> String {
        let (world, [of_operator, of_account]) = (&self.operator, &self.signers);
        let claims =
            json!({"type": "operator", "signing_keys": [of_operator.public_key()], "strict_signing_key_usage": true});
        let operator = jwt::token(&world.operator, &world.operator.public_key(), &claims, &json!({}));
        let claims = json!({"type": "account", "limits": jwt::no_limits(), "signing_keys": [of_account.public_key()]});
        let account = jwt::token(of_operator, &world.account.public_key(), &claims, &json!({}));
        world.text(&[(&world.account, account)], "").replace(&world.operator_jwt, &operator)
    }

    /// An operator, and the line that names a sentinel, which a scoped signing key makes a bearer token.
    fn operator_and_sentinel(&self) -> [String; 2] {
        let (world, key) = (&self.operator, KeyPair::new_account());
        let scope = json!({"kind": "user_scope", "key": key.public_key(), "template": {"bearer_token": true}});
        let claims = json!({"type": "user", "issuer_account": world.account.public_key()});
        [
            world.text(&[(&world.account, world.account(&json!({"signing_keys": [scope]})))], ""),
            format!("default_sentinel: {:?}", jwt::token(&key, &world.user.public_key(), &claims, &json!({}))),
        ]
    }

    /// A `sig` that is `true` stands for the signature of the nonce.
    fn proofs(&self) -> [(&str, Value); 16] {
        let (nkey, jwt) = (self.nkey.public_key(), jwt::user_jwt(&self.operator.account, &self.nkey, &json!({})));
        let by_signer =
            jwt::user_jwt(&self.signers[1], &self.nkey, &json!({"issuer_account": self.operator.account.public_key()}));
        [
            ("nothing", json!({})),
            ("name", json!({"user": "client@example.org"})),
            ("web", json!({"user": "web"})),
            ("guest", json!({"user": "guest"})),
            ("both", json!({"user": "localhost", "pass": "x"})),
            ("password", json!({"user": "plain", "pass": "x"})),
            ("no-password", json!({"user": "plain"})),
            ("hash", json!({"user": "hashed", "pass": "x"})),
            ("wrong-password", json!({"user": "hashed", "pass": "y"})),
            ("token", json!({"auth_token": "x"})),
            ("nkey", json!({"nkey": nkey, "sig": true})),
            ("unsigned-nkey", json!({"nkey": nkey})),
            ("jwt", json!({"jwt": jwt, "sig": true})),
            ("unsigned-jwt", json!({"jwt": jwt})),
            ("jwt-of-signing-key", json!({"jwt": by_signer, "sig": true})),
            ("foreign-jwt", json!({"jwt": "eyJhbGciOiJSUzI1NiJ9.eyJzdWIiOiJ4In0.c2ln"})),
        ]
    }

    fn text(&self, Setup(keys, leafnodes, more): Setup<'_>, [leafnode_port, mqtt_port]: [u16; 2]) -> String {
        let more = more.replace("%mqtt%", &format!("\"127.0.0.1:{mqtt_port}\""));
        let [of_clients, of_websocket, of_leafnodes] = keys.map(|keys| tls(&self.authority, "server", keys));
        format!(
            "allow_non_tls: true\n{of_clients}websocket {{ listen: \"127.0.0.1:-1\"\n{of_websocket} }}\n\
             leafnodes {{ listen: \"127.0.0.1:{leafnode_port}\", compression: off\n{of_leafnodes}{leafnodes} }}\n{more}"
        )
    }

    fn start(&self, kind: Kind, setup: Setup<'_>) -> Host<'_> {
        let ports = [free_port(), free_port()];
        Host { site: Site::start(kind, &self.text(setup, ports)), ports, credentials: self }
    }

    fn verdicts(&self, kind: Kind, setup: Setup<'_>) -> Verdicts {
        let host = self.start(kind, setup);
        let login = match setup.2 {
            text if text.contains("auth_callout") => {
                Some(ConnectOptions::with_user_and_password("plain".to_owned(), "x".to_owned()))
            }
            text if text.contains(&self.guests.public_key()) => {
                let creds = jwt::creds(&self.operator.user_jwt(&json!({})), &self.operator.user);
                Some(ConnectOptions::with_credentials(&creds).expect("they are well-formed"))
            }
            _ => None,
        };
        let _service = login.map(|login| self.service(&host, login, setup.2.contains("operator")));
        host.try_all(setup).0
    }

    /// The service of an auth callout, which takes the password or token `x`, a signature, and a certificate.
    fn service(&self, host: &Host<'_>, login: ConnectOptions, has_operator: bool) -> Service {
        let own = self.operator.account.clone();
        let signer = if has_operator { &self.guests } else { &own }.clone();
        Service::start(&host.site.server, login, None, move |request| {
            let (said, chains) = (&request["nats"]["connect_opts"], &request["nats"]["client_tls"]["verified_chains"]);
            let is_signed = said["sig"].is_string() && request["nats"]["client_info"]["nonce"].is_string();
            let is_good = said["pass"] == "x" || said["auth_token"] == "x" || is_signed || chains[0][0].is_string();
            Some(if is_good { admission(&own, &signer, request, "GUEST") } else { refusal(&own, request) })
        })
    }
}

impl Host<'_> {
    /// The verdicts, and the connections that got in.
    fn try_all(&self, Setup(keys, _, more): Setup<'_>) -> (Verdicts, Vec<Box<dyn Stream>>) {
        let (proofs, mut admitted) = (self.credentials.proofs(), BTreeMap::new());
        let of_mqtt = more.contains("%mqtt%").then(|| [if more.contains(MAP) { MAP } else { "" }, keys[1]]);
        let keys = [keys[0], keys[1], keys[2], keys[1]].into_iter().chain(of_mqtt.into_iter().flatten());
        for (listener, keys) in LISTENERS.into_iter().zip(keys) {
            // A certificate is presented only where one is asked for.
            for certificate in
                [None, Some("client"), Some("server")].into_iter().take(if keys.is_empty() { 1 } else { 3 })
            {
                for (proof, connect) in &proofs {
                    let (name, mut connect) =
                        (format!("{listener}/{}/{proof}", certificate.unwrap_or("-")), connect.clone());
                    connect["name"] = json!(name);
                    admitted.extend(self.log_in(listener, certificate, connect).map(|stream| (name, stream)));
                }
            }
        }
        wait_until("monitoring shows who got in", TIMEOUT, || self.connected().keys().eq(admitted.keys()));
        (self.connected(), admitted.into_values().collect())
    }

    fn log_in(&self, listener: &str, certificate: Option<&str>, mut connect: Value) -> Option<Box<dyn Stream>> {
        let (server, is_websocket) = (&self.site.server, listener.ends_with("websocket"));
        let address = match listener {
            "client" => server.addr(),
            "leafnode" => SocketAddr::from(([127, 0, 0, 1], self.ports[0])),
            "mqtt" => SocketAddr::from(([127, 0, 0, 1], self.ports[1])),
            _ => server.websocket_addr(),
        };
        let mut socket = TcpStream::connect(address).expect("the port accepts");
        let is_mqtt = listener.starts_with("mqtt");
        let mut info =
            if is_websocket || is_mqtt { String::new() } else { clear_line(&mut socket).expect("INFO comes first") };
        let mut stream: Box<dyn Stream> = match (listener, certificate) {
            ("client", None) => Box::new(socket),
            _ => Box::new(
                TlsStream::over(socket, &self.credentials.authority.client_config(certificate)).ok()?.into_stream(),
            ),
        };
        if is_mqtt {
            return log_in_by_mqtt(&mut stream, is_websocket, &connect).map(|()| stream);
        }
        if is_websocket {
            stream.write_all(upgrade(if listener == "websocket" { "/" } else { "/leafnode" }).as_bytes()).ok()?;
            read_through(&mut stream, "INFO")?;
            info = read_through(&mut stream, "\r\n")?;
        }
        let info: Value = serde_json::from_str(info.trim_start_matches("INFO")).expect("INFO is JSON");
        if connect["sig"] == true {
            let signature = self.credentials.nkey.sign(info["nonce"].as_str().unwrap_or_default().as_bytes());
            connect["sig"] = json!(BASE64URL_NOPAD.encode(&signature.expect("there is a seed")));
        }
        // Padded, so that every frame has a length of 16 bits. The mask is zero.
        let lines = format!("CONNECT {:126}\r\nPING\r\n", connect.to_string());
        let [high, low] = (lines.len() as u16).to_be_bytes();
        let head: &[u8] = if is_websocket { &[0x82, 0xFE, high, low, 0, 0, 0, 0] } else { &[] };
        stream.write_all(&[head, lines.as_bytes()].concat()).ok()?;
        read_through(&mut stream, "PONG\r\n").map(|_| stream)
    }

    fn connected(&self) -> Verdicts {
        let lists = [("/connz?auth=1", "connections"), ("/leafz", "leafs")];
        let lists = lists.map(|(path, list)| self.site.server.get_json(path)[list].take());
        let verdict = |it: &Value| {
            let name = it["name"].as_str().or(it["mqtt_client"].as_str())?;
            Some((name.into(), it["account"].as_str().unwrap_or("$G").into()))
        };
        lists.iter().filter_map(Value::as_array).flatten().filter_map(verdict).collect()
    }
}

/// Sends as much of a CONNECT as MQTT has room for. `None` if it is refused.
fn log_in_by_mqtt(stream: &mut impl Stream, is_websocket: bool, connect: &Value) -> Option<()> {
    let password = ["pass", "auth_token", "jwt"].into_iter().find_map(|name| connect[name].as_str());
    let user = connect["user"].as_str().or(password.map(|_| "anybody"));
    let flags = 0x02 | user.map_or(0, |_| 0x80) | password.map_or(0, |_| 0x40);
    let texts = [connect["name"].as_str(), user, password].into_iter().flatten();
    let mut body = [&b"\x00\x04MQTT\x04"[..], &[flags, 0, 0]].concat();
    texts.for_each(|text| body.extend([&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat()));
    let mut packet = vec![0x10];
    prost::encode_length_delimiter(body.len(), &mut packet).expect("a vector grows");
    packet.extend(body);
    if is_websocket {
        stream.write_all(upgrade("/mqtt").as_bytes()).ok()?;
        read_through(stream, "\r\n\r\n")?;
        packet =
            packet.chunks(100).flat_map(|part| [&[0x82, 0x80 | part.len() as u8, 0, 0, 0, 0], part].concat()).collect();
    }
    stream.write_all(&packet).ok()?;
    read_through(stream, "\x20\x02\x00\x00").map(drop)
}

/// The request that opens a WebSocket.
pub(crate) fn upgrade(path: &str) -> String {
    format!(
        "GET {path} HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\r\n"
    )
}

/// Everything up to `end`; `None` if the connection ends before.
pub(crate) fn read_through(stream: &mut impl Read, end: &str) -> Option<String> {
    let (mut bytes, mut byte) = (Vec::new(), [0]);
    while !bytes.ends_with(end.as_bytes()) {
        stream.read_exact(&mut byte).ok()?;
        bytes.extend(byte);
    }
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

fn beyond<'a>(these: &'a Verdicts, those: &Verdicts) -> Vec<(&'a String, &'a String)> {
    these.iter().filter(|(login, account)| those.get(*login) != Some(account)).collect()
}

#[test]
fn verdicts_are_those_of_the_reference() {
    let credentials = Credentials::new();
    let (accounts, operator) = (&credentials.accounts(), &credentials.operator);
    let guests = format!("{accounts}no_auth_user: guest");
    let mqtt = |tls_keys, keys: &str, users: &str| {
        let (tls, users) =
            (tls(&credentials.authority, "server", tls_keys), users.replace("{ users", "{ jetstream: on, users"));
        format!("{users}\njetstream {{ store_dir: store }}\nmqtt {{ listen: %mqtt%\n{tls}{keys} }}")
    };
    let (mqtt_maps, mqtt_guests) = (mqtt(MAP, "", accounts), mqtt("", "no_auth_user: guest", accounts));
    let mqtt_token = mqtt("", "authorization { token: x }", "authorization { user: plain, password: x }");
    let own = r#"authorization { users: [{user: "client@example.org", account: WEB}, {user: plain, password: x}] }"#;
    let signed = operator.text(&[(&operator.account, operator.account(&json!({})))], "");
    let callout = |keys: &str| {
        let issuer = operator.account.public_key();
        let block = format!("issuer: {issuer}, account: PASS, auth_users: [plain], {keys}");
        format!("{guests}\nauthorization {{ timeout: 10, auth_callout {{ {block} }} }}")
    };
    let (of_all, of_some) = (callout(""), callout("allowed_accounts: [BOTH]"));
    let service = json!({"auth_users": [operator.user.public_key()], "allowed_accounts": ["*"]});
    let delegating = [
        (&operator.account, operator.account(&json!({"authorization": service}))),
        (&credentials.guests, operator.account_of(&credentials.guests, &json!({}), &json!({}))),
    ];
    let delegating = operator.text(&delegating, &format!("system_account: {}", credentials.guests.public_key()));
    let strict = credentials.strict_operator();
    let sentinel = credentials.operator_and_sentinel().concat();
    let setups = BTreeMap::from([
        ("sentinel", Setup(["", "", ""], "", &sentinel)),
        ("strict operator", Setup(["", "", ""], "", &strict)),
        ("callout", Setup(["", "verify: true", ""], "", &of_all)),
        ("callout for some accounts", Setup(["", "", ""], "", &of_some)),
        ("callout of an operator", Setup(["", "", ""], "", &delegating)),
        ("nobody maps", Setup(["", "", ""], "", accounts)),
        ("clients map", Setup([MAP, "", ""], "", accounts)),
        ("clients map, guests", Setup([MAP, "", ""], "", &guests)),
        ("websocket maps", Setup(["", MAP, ""], "", &guests)),
        ("leafnodes map", Setup(["", "", MAP], "", accounts)),
        ("leafnodes map, websocket verifies", Setup(["", "verify: true", MAP], "", accounts)),
        ("leafnodes map their own users", Setup(["", "", MAP], own, accounts)),
        ("mqtt maps", Setup(["", "", ""], own, &mqtt_maps)),
        ("mqtt has guests", Setup(["", "", ""], "", &mqtt_guests)),
        ("mqtt has a token", Setup(["", "", ""], "", &mqtt_token)),
        ("one user", Setup([MAP, "", ""], "", "authorization { user: plain, password: x }")),
        ("token", Setup(["", "", ""], "", "authorization { token: x }")),
        ("operator", Setup([MAP, "", ""], "", &signed)),
    ]);
    side_by_side(setups.keys().enumerate(), |(number, name)| {
        let setup = setups[name];
        let [mut expected, found] = [Reference, Leat(1 + number % 2)].map(|kind| credentials.verdicts(kind, setup));
        if setup.0[2] == MAP {
            // Leat is stricter: WebSocket is no way around the certificate that the port for leafnodes requires.
            expected.remove("leafnode-websocket/-/nkey");
        }
        assert!(!expected.is_empty());
        assert_eq!((beyond(&found, &expected), beyond(&expected, &found)), (vec![], vec![]), "let in, kept out");
    });
}

#[test]
fn a_reload_keeps_only_those_who_would_get_in_again() {
    let credentials = Credentials::new();
    let accounts = &credentials.accounts();
    let (mapped, more_users) = (Setup([MAP, MAP, MAP], "", accounts), accounts.replace("{user: guest}", "{user: new}"));
    let [both, one] = [&["client", "server"][..], &["server"]]
        .map(|names| format!("verify: true, {}", credentials.authority.pins(names)));
    let [operator, sentinel] = credentials.operator_and_sentinel();
    let sentinel = operator.clone() + &sentinel;
    let changes = BTreeMap::from([
        ("the sentinel is removed", (Setup([""; 3], "", &sentinel), Setup([""; 3], "", &operator), "client/-/jwt")),
        (
            "a pin is removed",
            (Setup([&both; 3], "", accounts), Setup([&one; 3], "", accounts), "websocket/server/nkey"),
        ),
        ("first pins", (Setup(["verify: true"; 3], "", ""), Setup([&one; 3], "", ""), "client/-/nothing")),
        ("another user", (mapped, Setup(mapped.0, "", &more_users), "client/client/nothing")),
        (
            "first users",
            (
                Setup([MAP, "", ""], "", ""),
                Setup([MAP, "", ""], "", "authorization { users: [{user: guest}, {user: plain, password: x}] }"),
                "websocket/-/password",
            ),
        ),
        (
            "leafnodes begin to map",
            (Setup(["", "", "verify: true"], "", accounts), Setup(["", "", MAP], "", accounts), "client/-/password"),
        ),
    ]);
    side_by_side(changes.keys(), |name| {
        let (old, new, survivor) = changes[name];
        let host = credentials.start(Leat(2), old);
        let (before, _connections) = host.try_all(old);
        host.site.reload(&credentials.text(new, host.ports));
        let allowed = credentials.verdicts(Reference, new);
        wait_until("the others are closed", TIMEOUT, || beyond(&host.connected(), &allowed).is_empty());
        assert!(host.connected().contains_key(survivor));
        assert!(before != allowed || host.connected() == before);
    });
}
