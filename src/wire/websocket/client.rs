//! The upgrade as its client makes it: a leafnode that reaches its hub over WebSocket.

use data_encoding::BASE64;

use super::upgrade::{DEFLATE_FIELD, FIELDS_MAX, NO_MASKING_FIELD, accept_hash};

/// What a client may ask for beside the upgrade, and a server grant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Extensions {
    /// Both sides may compress messages.
    pub(crate) deflates: bool,
    /// The client sends without masks.
    pub(crate) unmasked: bool,
}

/// A request for an upgrade.
#[derive(Debug)]
pub(crate) struct Request {
    key: String,
    wanted: Extensions,
}

impl Request {
    pub(crate) fn new(wanted: Extensions) -> Self {
        Self { key: BASE64.encode(&fastrand::u128(..).to_ne_bytes()), wanted }
    }

    pub(crate) fn head(&self, host: &str, path: &str) -> String {
        let deflate = if self.wanted.deflates { DEFLATE_FIELD } else { "" };
        let no_masking = if self.wanted.unmasked { NO_MASKING_FIELD } else { "" };
        format!(
            "GET {path} HTTP/1.1\r\nHost: {host}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
             Sec-WebSocket-Key: {}\r\nSec-WebSocket-Version: 13\r\n{deflate}{no_masking}\r\n",
            self.key
        )
    }

    /// What the head of the answer grants.
    ///
    /// # Errors
    /// Why the connection is no WebSocket that can be used.
    pub(crate) fn granted(&self, head: &[u8]) -> Result<Extensions, String> {
        let mut fields = [httparse::EMPTY_HEADER; FIELDS_MAX];
        let mut response = httparse::Response::new(&mut fields);
        response.parse(head).map_err(|error| format!("not an HTTP response: {error}"))?;
        let field = |name: &str| {
            let field = response.headers.iter().find(|field| field.name.eq_ignore_ascii_case(name));
            String::from_utf8_lossy(field.map_or(&[], |field| field.value))
        };
        if !field("Upgrade").eq_ignore_ascii_case("websocket")
            || field("Sec-WebSocket-Accept") != accept_hash(&self.key)
        {
            return Err("invalid websocket connection: the answer does not accept the upgrade".to_owned());
        }
        let extensions = field("Sec-WebSocket-Extensions").to_ascii_lowercase();
        let deflates = extensions.contains("permessage-deflate");
        if deflates && !(self.wanted.deflates && extensions.contains("server_no_context_takeover")) {
            return Err(format!("compression negotiation error: {extensions:?} was not asked for"));
        }
        Ok(Extensions { deflates, unmasked: self.wanted.unmasked && field("Nats-No-Masking") == "true" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::websocket::{Rules, check};

    #[test]
    fn only_the_answer_to_this_request_counts() {
        let all = Extensions { deflates: true, unmasked: true };
        let request = Request::new(all);
        let answer = |compression| {
            let rules = Rules { compression, ..Rules::default() };
            check(request.head("hub:80", "/").as_bytes(), &rules).unwrap().1.unwrap().response
        };
        assert_eq!(request.granted(&answer(true)), Ok(all));
        assert_eq!(request.granted(&answer(false)), Ok(Extensions { deflates: false, ..all }));
        assert!(Request::new(all).granted(&answer(true)).is_err());
        let with_window = String::from_utf8(answer(true)).unwrap().replace("server_no_context_takeover; ", "");
        assert!(request.granted(with_window.as_bytes()).is_err());
    }
}
