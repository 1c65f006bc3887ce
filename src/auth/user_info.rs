//! Who a connection is, as others are told: auth callouts, events, and services that it shares its details with.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Proxy, TokenUser};

/// The members that all those documents have in common. Empty ones are left out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct UserInfo {
    /// Name or public key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) user: Option<String>,
    /// Never a bearer token, with which its reader could log in.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) jwt: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    issuer_key: Option<String>,
    /// The name in the JWT.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) name_tag: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) tags: Vec<String>,
    /// Of a leafnode, for `/leafz`.
    #[serde(skip)]
    pub(crate) proxy: Option<Arc<Proxy>>,
}

impl UserInfo {
    pub(crate) fn new(user: Option<&str>, token: Option<&TokenUser>) -> Self {
        let given = |text: Option<&str>| text.filter(|text| !text.is_empty()).map(str::to_owned);
        Self {
            user: given(user),
            jwt: given(token.and_then(TokenUser::shown_jwt)),
            issuer_key: token.map(|token| token.issuer.clone()),
            name_tag: given(token.map(|token| &*token.name)),
            tags: token.map(|token| token.tags.clone()).unwrap_or_default(),
            proxy: None,
        }
    }

    /// The size of its texts, for the bounds of queues.
    pub(crate) fn bytes(&self) -> usize {
        let texts = [&self.user, &self.jwt, &self.issuer_key, &self.name_tag];
        texts.into_iter().flatten().chain(&self.tags).map(String::len).sum()
    }
}
