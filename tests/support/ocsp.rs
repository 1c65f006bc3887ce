//! An authority with an OCSP responder.
//!
//! `openssl ocsp` makes the responses. Its own server listens on all addresses and cannot be made to fail, so requests
//! come to it through a small one here.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, CustomExtension, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, SigningKey as _,
};
use x509_cert::der::asn1::{BitString, GeneralizedTime};
use x509_cert::der::{Decode as _, Encode as _};
use x509_ocsp::{BasicOcspResponse, OcspResponse};

use super::require;
use super::tls::Authority;

/// How the responder answers.
#[derive(Clone, Debug)]
pub(crate) enum Answer {
    /// For an hour, signed with the certificate of this name; `ca` is the authority.
    SignedBy(&'static str),
    /// With a response that was made so many seconds ago, and holds for so many from then on.
    Timed { age: u64, lifetime: u64 },
    /// With a response that was made so many seconds ago, and does not say how long it holds.
    OpenEnded { age: u64 },
    /// To GET, and not to POST.
    GetOnly,
    /// With these bytes.
    Fixed(Vec<u8>),
    /// With the status 503.
    Down,
    /// Not before [`Responder::release`], and then by closing the connection.
    Held,
}

/// The responder, and the files `ca`, `server` and `client` of its authority.
pub(crate) struct Responder {
    pub(crate) authority: Authority,
    issuer: CertifiedIssuer<'static, KeyPair>,
    addr: SocketAddr,
    state: Arc<Mutex<State>>,
}

struct State {
    dir: PathBuf,
    answer: Answer,
    /// By serial number: the name, and what the index of `openssl` says, if anything.
    issued: BTreeMap<u64, (String, Option<bool>)>,
    requests: usize,
    last: Vec<u8>,
    held: Vec<TcpStream>,
}

impl Responder {
    pub(crate) fn start() -> Self {
        require::program("openssl");
        let authority = Authority::new();
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "authority");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().expect("a key should be made");
        fs::write(authority.path("ca-key.pem"), key.serialize_pem()).expect("a key should be written");
        let issuer = CertifiedIssuer::self_signed(params, key).expect("an authority should be made");
        fs::write(authority.path("ca.pem"), issuer.pem()).expect("a certificate should be written");
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port should be free");
        let addr = listener.local_addr().expect("a listener has an address");
        let state = Arc::new(Mutex::new(State {
            dir: authority.path(""),
            answer: Answer::SignedBy("ca"),
            issued: BTreeMap::new(),
            requests: 0,
            last: Vec::new(),
            held: Vec::new(),
        }));
        let weak = Arc::downgrade(&state);
        std::thread::spawn(move || {
            while let (Ok((stream, _)), Some(state)) = (listener.accept(), weak.upgrade()) {
                // A server under test may have been killed.
                let _ = serve(stream, &state);
            }
        });
        let responder = Self { authority, issuer, addr, state };
        responder.issue("server", |_| ());
        responder.issue("client", |_| ());
        responder
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.addr)
    }

    /// Writes a good certificate that names this responder, and its key.
    pub(crate) fn issue(&self, name: &str, change: impl FnOnce(&mut CertificateParams)) {
        self.issue_naming(&self.url(), name, change);
    }

    /// The same with another URL for the responder.
    pub(crate) fn issue_naming(&self, url: &str, name: &str, change: impl FnOnce(&mut CertificateParams)) {
        let serial = 0x1000 + self.state().issued.len() as u64;
        let mut params = CertificateParams::new(["localhost".to_owned(), "127.0.0.1".to_owned()]).expect("names");
        params.distinguished_name.push(DnType::CommonName, name);
        params.serial_number = Some(serial.into());
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let value = |tag: u8, contents: &[u8]| [&[tag, contents.len() as u8], contents].concat();
        let place = [value(6, &[0x2b, 6, 1, 5, 5, 7, 48, 1]), value(0x86, url.as_bytes())].concat();
        let access = CustomExtension::from_oid_content(&[1, 3, 6, 1, 5, 5, 7, 1, 1], value(0x30, &value(0x30, &place)));
        params.custom_extensions.push(access);
        change(&mut params);
        let key = KeyPair::generate().expect("a key should be made");
        let certificate = params.signed_by(&key, &self.issuer).expect("a certificate should be signed");
        fs::write(self.authority.path(&format!("{name}.pem")), certificate.pem()).expect("it should be written");
        fs::write(self.authority.path(&format!("{name}-key.pem")), key.serialize_pem()).expect("it should be written");
        self.state().issued.insert(serial, (name.to_owned(), Some(true)));
    }

    /// What is said from now on of the first certificate of this name: good, revoked, or with `None` unknown.
    pub(crate) fn set_good(&self, name: &str, is_good: Option<bool>) {
        self.state().issued.values_mut().find(|(own, _)| own == name).expect("it has been issued").1 = is_good;
    }

    pub(crate) fn revoke(&self, name: &str) {
        self.set_good(name, Some(false));
    }

    pub(crate) fn answer(&self, answer: Answer) {
        self.state().answer = answer;
    }

    pub(crate) fn release(&self) {
        self.state().held.clear();
    }

    /// Requests that have come.
    pub(crate) fn requests(&self) -> usize {
        self.state().requests
    }

    pub(crate) fn last_response(&self) -> Vec<u8> {
        self.state().last.clone()
    }

    /// A `tls` block with the certificate of this name.
    pub(crate) fn tls(&self, name: &str, keys: &str) -> String {
        let names = [&format!("{name}.pem"), &format!("{name}-key.pem"), "ca.pem"];
        let [cert, key, ca] = names.map(|name| self.authority.file(name));
        format!("tls {{ cert_file: {cert:?}, key_file: {key:?}, ca_file: {ca:?}, timeout: 10\n{keys}\n}}\n")
    }

    /// The status in the staple that `openssl s_client` gets, `none` without one, or `failed` without a handshake.
    pub(crate) fn staple_at(&self, addr: SocketAddr, version: &str) -> String {
        let mut client = require::program("openssl");
        client.args(["s_client", "-status", version, "-connect", &addr.to_string()]).stdin(Stdio::null());
        let said = String::from_utf8_lossy(&client.output().expect("openssl should start").stdout).into_owned();
        let status = said.lines().find_map(|line| line.trim().strip_prefix("Cert Status: "));
        status.unwrap_or(if said.contains("BEGIN CERTIFICATE") { "none" } else { "failed" }).to_owned()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the responder has not panicked")
    }
}

/// Makes a certificate one with Must-Staple.
pub(crate) fn must_staple(params: &mut CertificateParams) {
    let feature = CustomExtension::from_oid_content(&[1, 3, 6, 1, 5, 5, 7, 1, 24], vec![0x30, 3, 2, 1, 5]);
    params.custom_extensions.push(feature);
}

fn serve(mut stream: TcpStream, state: &Mutex<State>) -> io::Result<()> {
    let mut reader = BufReader::new(&stream);
    let head: Vec<String> = (&mut reader).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let in_path = head.first().ok_or(io::ErrorKind::UnexpectedEof)?.strip_prefix("GET /");
    let request = match in_path.and_then(|rest| rest.split(' ').next()) {
        Some(path) => {
            let text: Vec<u8> = percent_encoding::percent_decode_str(path).collect();
            data_encoding::BASE64.decode(&text).map_err(io::Error::other)?
        }
        None => {
            let length =
                head.iter().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
            let mut body = vec![0; length.unwrap_or(0)];
            reader.read_exact(&mut body)?;
            body
        }
    };
    let mut state = state.lock().expect("the test has not panicked");
    state.requests += 1;
    let response = match state.answer.clone() {
        Answer::SignedBy(signer) => Some(state.respond(&request, signer)?),
        Answer::Timed { age, lifetime } => Some(state.timed(&state.respond(&request, "ca")?, age, Some(lifetime))),
        Answer::OpenEnded { age } => Some(state.timed(&state.respond(&request, "ca")?, age, None)),
        Answer::GetOnly if in_path.is_some() => Some(state.respond(&request, "ca")?),
        Answer::Fixed(bytes) => Some(bytes),
        Answer::GetOnly | Answer::Down => None,
        Answer::Held => {
            state.held.push(stream);
            return Ok(());
        }
    };
    let status = if response.is_some() { 200 } else { 503 };
    state.last = response.unwrap_or_default();
    let head = format!("HTTP/1.1 {status} -\r\nConnection: close\r\nContent-Length: {}\r\n\r\n", state.last.len());
    stream.write_all(&[head.as_bytes(), &state.last].concat())
}

impl State {
    fn respond(&self, request: &[u8], signer: &str) -> io::Result<Vec<u8>> {
        let index = self.issued.iter().filter_map(|(serial, (_, is_good))| {
            let (status, since) = if (*is_good)? { ("V", "") } else { ("R", "200101000000Z") };
            Some(format!("{status}\t491231000000Z\t{since}\t{serial:X}\tunknown\t/CN={serial}\n"))
        });
        fs::write(self.dir.join("index.txt"), index.collect::<String>())?;
        fs::write(self.dir.join("request.der"), request)?;
        // nats-server takes the authority's own certificate in a staple for that of a responder without the right.
        let alone = if signer == "ca" { "-resp_no_certs" } else { "" };
        let command = format!(
            "ocsp -index index.txt -CA ca.pem -rsigner {signer}.pem -rkey {signer}-key.pem -nmin 60 {alone} \
             -reqin request.der -respout response.der"
        );
        let output = require::program("openssl").args(command.split_whitespace()).current_dir(&self.dir).output()?;
        assert!(output.status.success(), "openssl {command}: {}", String::from_utf8_lossy(&output.stderr));
        fs::read(self.dir.join("response.der"))
    }

    /// `openssl` counts in minutes from now.
    fn timed(&self, response: &[u8], age: u64, lifetime: Option<u64>) -> Vec<u8> {
        let bytes = OcspResponse::from_der(response).expect("a response").response_bytes.expect("with contents");
        let mut basic = BasicOcspResponse::from_der(bytes.response.as_bytes()).expect("of the basic type");
        let single = &mut basic.tbs_response_data.responses[0];
        let made = single.this_update.0.to_unix_duration() - Duration::from_secs(age);
        let time = |time| GeneralizedTime::from_unix_duration(time).expect("a time").into();
        (single.this_update, single.next_update) =
            (time(made), lifetime.map(|seconds| time(made + Duration::from_secs(seconds))));
        let key = fs::read_to_string(self.dir.join("ca-key.pem")).expect("the key has been written");
        let signed = basic.tbs_response_data.to_der().expect("they have been read");
        let signature = KeyPair::from_pem(&key).and_then(|key| key.sign(&signed)).expect("the key signs");
        basic.signature = BitString::from_bytes(&signature).expect("a signature is short");
        OcspResponse::successful(basic).and_then(|response| response.to_der()).expect("a response is short")
    }
}
