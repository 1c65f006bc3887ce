//! What a server asks the service: a JWT signed with its own key, sealed if the service has a curve key.

use std::time::SystemTime;

use data_encoding::BASE64;
use nkeys::{KeyPair, XKey};
use serde_json::{Value, json};

use super::Callout;
use crate::auth::AccessTable;
use crate::base::version::COMPATIBLE_WITH;
use crate::config::access::authorization::ConnectionType;
use crate::wire::jwt::{self, unix_seconds};
use crate::wire::tls::TlsFacts;

/// The keys of a server. Both are new at each start.
#[derive(Debug)]
pub(crate) struct ServerKeys {
    /// Its public half is the id of the server.
    pub(crate) signing: KeyPair,
    pub(crate) sealing: XKey,
}

/// The server, as a request describes it.
pub(crate) struct Sender<'a> {
    pub(crate) keys: &'a ServerKeys,
    pub(crate) name: &'a str,
    pub(crate) host: &'a str,
    pub(crate) cluster: &'a str,
    pub(crate) tags: &'a [String],
}

/// A message for the service.
pub(crate) struct Request {
    pub(crate) headers: String,
    pub(crate) payload: Vec<u8>,
}

impl Callout {
    /// The request about this login, for the key `user_nkey`, of which no answer counts after `expires`.
    ///
    /// # Errors
    /// The account has no service any more, or its curve key cannot be used.
    pub(crate) fn request(
        &self,
        access: &AccessTable,
        server: &Sender<'_>,
        user_nkey: &str,
        expires: SystemTime,
    ) -> Result<Request, String> {
        let service = access.callouts.services.get(&self.account).ok_or("Auth callout is no longer configured")?;
        let keys = server.keys;
        let own_xkey = service.xkey.as_ref().map(|_| keys.sealing.public_key());
        let mut claims = json!({
            "aud": "nats-authorization-request",
            "sub": service.issuer,
            // Rounded up: a service must not take a request for expired while it is waited for.
            "exp": unix_seconds(expires).saturating_add(1),
            "nats": {
                "server_id": {
                    "name": server.name, "host": server.host, "id": keys.signing.public_key(),
                    "version": COMPATIBLE_WITH, "cluster": server.cluster, "tags": server.tags, "xkey": own_xkey,
                },
                "user_nkey": user_nkey,
                "client_info": self.client_info(),
                "connect_opts": self.connect_options(),
                "client_tls": self.tls.as_ref().map(client_tls),
                "type": "authorization_request",
                "version": 2,
            },
        });
        drop_empty(&mut claims);
        let payload = jwt::encode(&keys.signing, claims).into_bytes();
        let Some((theirs, own)) = service.xkey.as_ref().zip(own_xkey) else {
            return Ok(Request { headers: String::new(), payload });
        };
        let sealed = XKey::from_public_key(theirs).and_then(|theirs| keys.sealing.seal(&payload, &theirs));
        let payload = sealed.map_err(|error| format!("Error encrypting auth request claim: {error}"))?;
        Ok(Request { headers: format!("NATS/1.0\r\nNats-Server-Xkey: {own}\r\n\r\n"), payload })
    }

    fn client_info(&self) -> Value {
        let (kind, transport) = match self.kind {
            ConnectionType::Leafnode | ConnectionType::LeafnodeWs => ("Leafnode", ""),
            kind => ("Client", kind.protocol()),
        };
        let Self { connect, identity, .. } = self;
        json!({
            "host": self.ip.to_canonical(),
            "id": self.id,
            "user": identity.user,
            "name": connect.name,
            "tags": identity.tags,
            "name_tag": identity.name_tag,
            "kind": kind,
            "type": transport,
            "nonce": connect.sig.as_ref().map(|_| &self.nonce),
        })
    }

    fn connect_options(&self) -> Value {
        let connect = &self.connect;
        json!({
            "jwt": connect.jwt, "nkey": connect.nkey, "sig": connect.sig, "auth_token": connect.auth_token,
            "user": connect.user, "pass": connect.pass, "name": connect.name, "lang": connect.lang,
            "version": connect.version, "protocol": connect.protocol,
        })
    }
}

fn client_tls(tls: &TlsFacts) -> Value {
    let paths = tls.peer_chain.as_ref().and_then(|chain| chain.verified());
    let chains =
        paths.map(|paths| Vec::from_iter(paths.into_iter().map(|path| Vec::from_iter(path.into_iter().map(pem)))));
    json!({"version": tls.version, "cipher": tls.cipher_suite, "verified_chains": chains})
}

fn pem(der: &[u8]) -> String {
    // 48 bytes are the 64 characters of a line.
    let lines: String = der.chunks(48).map(|chunk| BASE64.encode(chunk) + "\n").collect();
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}

/// Services tell what a client has given by the members that are there.
fn drop_empty(value: &mut Value) {
    if let Value::Object(members) = value {
        members.retain(|_, member| !member.is_null() && *member != "" && *member != json!([]));
        members.values_mut().for_each(drop_empty);
    }
}
