//! The request about one certificate, and what a response to it has to be.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls_pki_types::UnixTime;
use sha1::Sha1;
use sha2::{Digest, Sha256};
use x509_cert::der::asn1::{Any, Null, ObjectIdentifier, OctetString};
use x509_cert::der::oid::AssociatedOid as _;
use x509_cert::der::{Decode as _, Encode as _, Tag, TagNumber, Tagged as _};
use x509_cert::serial_number::SerialNumber;
use x509_cert::spki::AlgorithmIdentifierOwned;
use x509_ocsp::{
    BasicOcspResponse, CertId, CertStatus, OcspGeneralizedTime, OcspRequest, OcspResponse, OcspResponseStatus, Request,
    ResponseData, TbsRequest,
};
use x509_parser::oid_registry::OID_PKIX_ACCESS_DESCRIPTOR_OCSP;
use x509_parser::prelude::{GeneralName, ParsedExtension};

use super::PeerOptions;
use crate::wire::tls::link::Link;
use crate::wire::tls::{Subject, der};

/// Responders of a certificate that are tried. Each may take its time.
const RESPONDERS_MAX: usize = 4;

const SHA_1: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.14.3.2.26");
const SHA_256: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.16.840.1.101.3.4.2.1");

/// The question whether a certificate is revoked.
#[derive(Debug)]
pub(crate) struct Query {
    pub(crate) certificate: Vec<u8>,
    /// Whom the certificate names.
    pub(crate) subject: String,
    /// URLs of those who can tell.
    pub(crate) responders: Vec<String>,
    /// What they are sent.
    pub(crate) request: Vec<u8>,
    /// SHA-256 of the certificate.
    pub(super) fingerprint: [u8; 32],
    /// How a response may name the certificate.
    ids: [CertId; 2],
    issuer: Vec<u8>,
}

/// What an authority has said of a certificate.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Response {
    pub(crate) status: Status,
    pub(crate) this_update: SystemTime,
    pub(crate) next_update: Option<SystemTime>,
}

/// Whether a certificate is revoked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Status {
    Good,
    Revoked,
    Unknown,
}

impl Query {
    /// About a certificate that `issuer` has signed. `urls` replace the responders that it names, if there are any.
    pub(in crate::wire::tls) fn new(certificate: &[u8], issuer: &[u8], urls: &[String]) -> Result<Self, String> {
        let [certificate, issuer] = [certificate, issuer].map(|der| Link::read(der).map_err(|error| error.to_string()));
        let (certificate, issuer) = (certificate?, issuer?);
        let unfit = |error| format!("no OCSP request can be made: {error}");
        let ids = [
            id::<Sha1>(SHA_1, &certificate, &issuer).map_err(unfit)?,
            id::<Sha256>(SHA_256, &certificate, &issuer).map_err(unfit)?,
        ];
        // SHA-1 is what all responders know (RFC 5019). It only names the issuer.
        let request_list = vec![Request { req_cert: ids[0].clone(), single_request_extensions: None }];
        let request =
            OcspRequest { tbs_request: TbsRequest { request_list, ..TbsRequest::default() }, optional_signature: None };
        Ok(Self {
            certificate: certificate.der.to_vec(),
            subject: Subject::of(certificate.certificate.subject()).to_string().replace(char::is_control, " "),
            responders: if urls.is_empty() { responders(&certificate) } else { urls.to_vec() },
            request: request.to_der().map_err(unfit)?,
            fingerprint: Sha256::digest(certificate.der).into(),
            ids,
            issuer: issuer.der.to_vec(),
        })
    }

    /// What a response says, be it current or not.
    ///
    /// # Errors
    /// It says nothing of this certificate, or neither the issuer has signed it nor a responder that the issuer names.
    pub(crate) fn read(&self, response: &[u8], now: SystemTime) -> Result<Response, String> {
        self.read_with(response, |basic| self.signed_part(basic, now))
    }

    /// What a response says that this server has checked and stored. Its signer may have expired since.
    pub(crate) fn read_stored(&self, response: &[u8]) -> Option<Response> {
        self.read_with(response, |basic| der::elements(basic)?.first().copied()).ok()
    }

    fn read_with(&self, response: &[u8], signed_part: impl Fn(&[u8]) -> Option<&[u8]>) -> Result<Response, String> {
        let malformed = |error: x509_cert::der::Error| format!("malformed OCSP response: {error}");
        let response = OcspResponse::from_der(response).map_err(malformed)?;
        if response.response_status != OcspResponseStatus::Successful {
            return Err(format!("the OCSP responder says {:?}", response.response_status));
        }
        let basic = response.response_bytes.filter(|bytes| bytes.response_type == BasicOcspResponse::OID);
        let basic = basic.ok_or("the OCSP response is of an unknown type")?.response;
        let signed = signed_part(basic.as_bytes());
        let signed = signed.ok_or("the OCSP response is not signed by the issuer or by its responder")?;
        let data = response_data(signed).map_err(malformed)?;
        let is_own = |id: &CertId| {
            // Parameters of the hash are absent or empty.
            let parts = |id: &CertId| (id.hash_algorithm.oid, id.issuer_name_hash.clone(), id.issuer_key_hash.clone());
            self.ids.iter().any(|own| own.serial_number == id.serial_number && parts(own) == parts(id))
        };
        let single = data.responses.iter().find(|single| is_own(&single.cert_id));
        let single = single.ok_or("the OCSP response is about another certificate")?;
        if data.response_extensions.iter().chain(&single.single_extensions).flatten().any(|one| one.critical) {
            return Err("the OCSP response has an unknown critical extension".to_owned());
        }
        let time = |time: OcspGeneralizedTime| UNIX_EPOCH + time.0.to_unix_duration();
        let status = match single.cert_status {
            CertStatus::Good(_) => Status::Good,
            CertStatus::Revoked(_) => Status::Revoked,
            CertStatus::Unknown(_) => Status::Unknown,
        };
        Ok(Response { status, this_update: time(single.this_update), next_update: single.next_update.map(time) })
    }

    /// The data of a `BasicOCSPResponse`, if somebody has signed them who may: RFC 6960, section 4.2.2.2.
    fn signed_part<'a>(&self, basic: &'a [u8], now: SystemTime) -> Option<&'a [u8]> {
        let parts = der::elements(basic)?;
        let [signed, algorithm, signature, ref certificates @ ..] = parts[..] else { return None };
        let issuer = Link::read(&self.issuer).ok()?;
        if issuer.has_signed(signed, algorithm, signature) {
            return Some(signed);
        }
        let now = UnixTime::since_unix_epoch(now.duration_since(UNIX_EPOCH).ok()?);
        let certificates = der::elements(der::contents(certificates.first()?)?)?;
        let is_responder = |link: &Link<'_>| {
            link.extensions().any(|says| matches!(says, ParsedExtension::ExtendedKeyUsage(says) if says.ocsp_signing))
                && link.check_time(now).is_ok()
                && issuer.has_issued(link)
        };
        let responders = certificates.iter().take(RESPONDERS_MAX).filter_map(|der| Link::read(der).ok());
        responders.filter(is_responder).any(|link| link.has_signed(signed, algorithm, signature)).then_some(signed)
    }
}

/// Go's library writes a revocation that was given no time without any status, and reads it back as one. Taking that for
/// malformed would keep the last "good" in force.
fn response_data(signed: &[u8]) -> x509_cert::der::Result<ResponseData> {
    const REVOKED: Tag = Tag::ContextSpecific { constructed: true, number: TagNumber::N1 };
    let mut fields = Vec::<Any>::from_der(signed)?;
    if let Some(list) = fields.iter_mut().find(|field| field.tag() == Tag::Sequence) {
        let mut responses = Vec::<Vec<Any>>::from_der(&list.to_der()?)?;
        for single in &mut responses {
            if let Some(this_update) = single.get(1).filter(|field| field.tag() == Tag::GeneralizedTime) {
                let status = Any::new(REVOKED, this_update.to_der()?)?;
                single.insert(1, status);
            }
        }
        *list = Any::encode_from(&responses)?;
    }
    ResponseData::from_der(&fields.to_der()?)
}

impl Response {
    /// Whether it holds at this time.
    pub(crate) fn is_current(&self, now: SystemTime, options: &PeerOptions) -> bool {
        let past = |early: SystemTime, late: SystemTime| late.duration_since(early).unwrap_or(Duration::ZERO);
        let overdue = match self.next_update {
            Some(next_update) => past(next_update, now),
            None => past(self.this_update, now).saturating_sub(options.default_lifetime),
        };
        overdue.max(past(now, self.this_update)) <= options.clock_skew
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Good => "good",
            Self::Revoked => "revoked",
            Self::Unknown => "unknown",
        })
    }
}

fn id<H: Digest>(hash: ObjectIdentifier, certificate: &Link<'_>, issuer: &Link<'_>) -> x509_cert::der::Result<CertId> {
    Ok(CertId {
        hash_algorithm: AlgorithmIdentifierOwned { oid: hash, parameters: Some(Null.into()) },
        issuer_name_hash: OctetString::new(H::digest(issuer.certificate.subject().as_raw()).to_vec())?,
        issuer_key_hash: OctetString::new(
            H::digest(&issuer.certificate.public_key().subject_public_key.data).to_vec(),
        )?,
        serial_number: SerialNumber::from_der(&der::encode(der::INTEGER, &[certificate.certificate.raw_serial()]))?,
    })
}

/// The responders on the web that a certificate names.
pub(super) fn responders(certificate: &Link<'_>) -> Vec<String> {
    let places = certificate.extensions().flat_map(|says| match says {
        ParsedExtension::AuthorityInfoAccess(says) => &says.accessdescs[..],
        _ => &[],
    });
    let urls = places.filter_map(|place| match place.access_location {
        GeneralName::URI(url) if place.access_method == OID_PKIX_ACCESS_DESCRIPTOR_OCSP => Some(url),
        _ => None,
    });
    let is_web = |url: &&str| {
        url.split_once("://").is_some_and(|(scheme, _)| ["http", "https"].contains(&&*scheme.to_ascii_lowercase()))
    };
    urls.filter(is_web).take(RESPONDERS_MAX).map(str::to_owned).collect()
}
