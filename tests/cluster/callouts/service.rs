//! The service of an auth callout, on the client library for Rust.

use std::sync::mpsc::{Receiver, channel};

use async_nats::ConnectOptions;
use data_encoding::BASE64URL_NOPAD;
use futures_util::StreamExt as _;
use nkeys::{KeyPair, XKey};
use serde_json::{Value, json};
use tokio::sync::oneshot;

use crate::support::{Server, TIMEOUT, jwt};

/// Answers until it is dropped.
pub(crate) struct Service {
    requests: Receiver<Value>,
    _stop: oneshot::Sender<()>,
}

impl Service {
    /// Logs in, and answers each request with what `decide` makes of its claims, if anything. With `xkey`, requests have
    /// to be sealed for it, and answers are sealed too.
    pub(crate) fn start(
        server: &Server,
        login: ConnectOptions,
        xkey: Option<XKey>,
        decide: impl Fn(&Value) -> Option<String> + Send + 'static,
    ) -> Self {
        let (url, (seen, requests), (stop, stopped)) = (server.url(), channel(), oneshot::channel());
        let serve = async move {
            let client = login.connect(url).await.expect("the service logs in");
            let mut messages = client.subscribe("$SYS.REQ.USER.AUTH").await.expect("it may subscribe");
            // Answered when the server has the subscription.
            client.request("$SYS.REQ.USER.INFO", "".into()).await.ok();
            seen.send(Value::Null).expect("the test waits");
            while let Some(message) = messages.next().await {
                let sealed = xkey.as_ref().map(|own| {
                    let theirs = message.headers.as_ref().and_then(|headers| headers.get("Nats-Server-Xkey"));
                    (own, XKey::from_public_key(theirs.expect("the header is there").as_str()).expect("it is a key"))
                });
                let opened = sealed.as_ref().map(|(own, theirs)| own.open(&message.payload, theirs).expect("it opens"));
                let request = verified(str::from_utf8(opened.as_deref().unwrap_or(&message.payload)).expect("a JWT"));
                let answer = decide(&request).map(|answer| match &sealed {
                    Some((own, theirs)) => own.seal(answer.as_bytes(), theirs).expect("the key has its seed"),
                    None => answer.into_bytes(),
                });
                let _ = seen.send(request);
                if let Some(answer) = answer {
                    client.publish(message.reply.expect("an answer is wanted"), answer.into()).await.ok();
                }
            }
        };
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(async {
                tokio::select! {
                    () = serve => {}
                    _ = stopped => {}
                }
            });
        });
        let service = Self { requests, _stop: stop };
        service.next_request();
        service
    }

    /// The claims of the oldest request that this has not given yet.
    pub(crate) fn next_request(&self) -> Value {
        self.requests.recv_timeout(TIMEOUT).expect("the service gets a request")
    }
}

/// The claims of a request, which the server that it names has signed.
fn verified(jwt: &str) -> Value {
    let decoded = |part: &str| BASE64URL_NOPAD.decode(part.as_bytes()).expect("base64");
    let (signed, signature) = jwt.rsplit_once('.').expect("three parts");
    let claims: Value = serde_json::from_slice(&decoded(signed.split_once('.').expect("three parts").1)).expect("JSON");
    let server = KeyPair::from_public_key(text(&claims["nats"]["server_id"]["id"])).expect("the id is a key");
    server.verify(signed.as_bytes(), &decoded(signature)).expect("the server has signed");
    claims
}

pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The answer to a request, with a `jwt` or an `error` in `nats`.
pub(crate) fn response(signer: &KeyPair, request: &Value, mut nats: Value) -> String {
    nats["type"] = json!("authorization_response");
    jwt::token(signer, text(&request["nats"]["user_nkey"]), &nats, &json!({"aud": request["nats"]["server_id"]["id"]}))
}

/// The user of a request, with more claims of NATS and more standard ones.
pub(crate) fn user(signer: &KeyPair, request: &Value, mut nats: Value, standard: &Value) -> String {
    nats["type"] = json!("user");
    jwt::token(signer, text(&request["nats"]["user_nkey"]), &nats, standard)
}

/// An answer that puts the client into an account: the one of this name, or with an operator that of the `signer`.
pub(crate) fn admission(service: &KeyPair, signer: &KeyPair, request: &Value, account: &str) -> String {
    let user = user(signer, request, json!({"subs": -1, "payload": -1}), &json!({"aud": account, "name": "alice"}));
    response(service, request, json!({"jwt": user}))
}

/// An answer that refuses the client.
pub(crate) fn refusal(service: &KeyPair, request: &Value) -> String {
    response(service, request, json!({"error": "no such user"}))
}
