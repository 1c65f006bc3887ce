//! Accounts that are pushed, looked up and deleted while servers run: alone, and together with nats-server.

mod deletions;
mod fields;
mod first_requests;
mod lookups;
mod pushes;
mod reloads;

use std::sync::atomic::{AtomicI64, Ordering};

use nkeys::KeyPair;
use serde_json::{Value, json};

use crate::support::cluster::Caller;
use crate::support::jwt::{self, World};
use crate::support::{Client, Server};

const UPDATE: &str = "$SYS.REQ.CLAIMS.UPDATE";

/// An operator with a system account. All accounts have the same user.
pub(crate) struct Realm {
    world: World,
    system_jwt: String,
    /// `iat` of the last JWT of an account.
    clock: AtomicI64,
}

impl Realm {
    pub(crate) fn new() -> Self {
        let world = World::new();
        Self { system_jwt: world.account(&json!({})), world, clock: AtomicI64::new(jwt::now() - 100_000) }
    }

    /// A file with a resolver of these keys, whose directory is `jwt`.
    pub(crate) fn text(&self, resolver: &str, more: &str) -> String {
        let preload = format!("resolver_preload {{ {}: \"{}\" }}", self.world.account.public_key(), self.system_jwt);
        self.text_with(&format!("resolver {{ dir: jwt, {resolver} }}\n{preload}\n{more}"))
    }

    fn text_with(&self, more: &str) -> String {
        let World { operator_jwt, account, .. } = &self.world;
        format!("operator: \"{operator_jwt}\"\nsystem_account: {}\n{more}\n", account.public_key())
    }

    /// A JWT of an account that is later than all before.
    pub(crate) fn account(&self, key: &KeyPair, claims: &Value) -> String {
        self.world.account_of(key, claims, &json!({"iat": self.clock.fetch_add(1, Ordering::Relaxed)}))
    }

    fn storing(&self, key: &KeyPair) -> String {
        self.account(key, &json!({"limits": jwt::limits(&json!({"disk_storage": -1, "mem_storage": -1}))}))
    }

    fn revoking(&self, key: &KeyPair) -> String {
        self.account(key, &json!({"revocations": {self.world.user.public_key(): jwt::now() + 1000}}))
    }

    /// The connection of the user, or what the server has said before it closed that.
    fn try_log_in(&self, server: &Server, account: &KeyPair) -> Result<Client, String> {
        let mut client = server.connect();
        let mut options = self.world.connect(&client, &jwt::user_jwt(account, &self.world.user, &json!({})));
        options["no_responders"] = json!(true);
        client.send(format!("CONNECT {options}\r\nPING\r\n"));
        match client.read_up_to(6) {
            begin if begin == b"PONG\r\n" => Ok(client),
            begin => Err(String::from_utf8_lossy(&[begin, client.read_to_end()].concat()).into_owned()),
        }
    }

    fn log_in(&self, server: &Server, account: &KeyPair) -> Client {
        self.try_log_in(server, account).expect("the user gets in")
    }

    pub(crate) fn expect_refused(&self, server: &Server, account: &KeyPair) {
        assert_eq!(self.try_log_in(server, account).err().as_deref(), Some("-ERR 'Authorization Violation'\r\n"));
    }

    /// A user of the system account.
    pub(crate) fn admin(&self, server: &Server) -> Caller {
        Caller::new(self.log_in(server, &self.world.account))
    }

    pub(crate) fn push(&self, admin: &mut Caller, jwt: &str) {
        let answer = admin.insist(UPDATE, &[], jwt);
        assert_eq!(answer["data"]["code"], 200, "{answer}");
    }

    /// A request to delete an account.
    fn deletion(&self, account: &KeyPair) -> String {
        let operator = &self.world.operator;
        jwt::token(operator, &operator.public_key(), &json!({"accounts": [account.public_key()]}), &json!({}))
    }
}

/// What the directory of a server's resolver has for an account.
fn stored(server: &Server, account: &KeyPair, suffix: &str) -> Option<String> {
    std::fs::read_to_string(server.dir().join(format!("jwt/{}{suffix}", account.public_key()))).ok()
}
