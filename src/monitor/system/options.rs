//! The body of a request: filters that choose servers, and options that become the parameters of a monitoring page.

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use self::Kind::{Detail, Flag, Id, Number, State, Text};
use crate::monitor::pages::connz_params::ConnzParams;
use crate::monitor::pages::gatewayz::GatewayzParams;
use crate::monitor::pages::jsz::JszParams;
use crate::monitor::pages::leafz::LeafzParams;
use crate::monitor::pages::raftz::RaftzParams;
use crate::monitor::pages::subsz::SubszParams;
use crate::monitor::{Facts, Page, Query};

/// The members of a request's object. As in the reference, the case of their names does not matter, `null` is nothing,
/// and unknown ones are left aside: tools send the options of the newest server that they know.
pub(super) struct Body(Map<String, Value>);

/// The options of a page, and the page that their parameters mean.
pub(super) struct PageOptions {
    pub(super) members: &'static [Member],
    pub(super) page: fn(&Query) -> Result<Page, String>,
}

/// Name in the body, name of the parameter, and type. Of two that give the same parameter the first counts.
type Member = (&'static str, &'static str, Kind);

#[derive(Clone, Copy)]
pub(super) enum Kind {
    Flag,
    /// A flag that asks for the details of subscriptions.
    Detail,
    Number,
    Id,
    Text,
    /// Open, closed or any connections, by number.
    State,
}

impl Body {
    pub(super) fn parse(bytes: &[u8]) -> Result<Self, String> {
        let text = if bytes.is_empty() { b"null" } else { bytes };
        let members: Option<_> = serde_json::from_slice(text).map_err(|error| format!("invalid JSON: {error}"))?;
        Ok(Self(members.unwrap_or_default()))
    }

    /// A member, or the zero of its type.
    pub(super) fn get<T: DeserializeOwned + Default>(&self, name: &str) -> Result<T, String> {
        match self.0.iter().find(|(known, value)| known.eq_ignore_ascii_case(name) && !value.is_null()) {
            Some((_, value)) => T::deserialize(value).map_err(|error| format!("option {name:?}: {error}")),
            None => Ok(T::default()),
        }
    }

    /// Whether this server passes the filters.
    pub(super) fn selects(&self, facts: &Facts) -> Result<bool, String> {
        let is_exact: bool = self.get("exact_match")?;
        let has_tag = |tag: &String| facts.options.server_tags.contains(&tag.trim().to_lowercase());
        let mut passes = self.get::<Vec<String>>("tags")?.iter().all(has_tag);
        for (filter, own, is_exact) in [
            ("server_name", &*facts.server_name, is_exact),
            ("host", &facts.host, is_exact),
            ("cluster", facts.cluster_name(), is_exact),
            ("domain", facts.domain(), true),
        ] {
            let wanted: String = self.get(filter)?;
            passes &= wanted.is_empty() || if is_exact { own == wanted } else { own.contains(&wanted) };
        }
        // Whether a server with JetStream leads is found out with its page.
        Ok(passes && (facts.options.jetstream.is_some() || !self.get::<bool>("leader_only")?))
    }

    /// The options as parameters. An `account` counts whatever they say.
    pub(super) fn query(&self, members: &[Member], account: Option<String>) -> Result<Query, String> {
        let mut pairs = Vec::from_iter(account.map(|account| ("acc".to_owned(), account)));
        for (name, parameter, kind) in members {
            let value = match kind {
                Flag => self.get::<bool>(name)?.to_string(),
                Detail if self.get(name)? => "detail".to_owned(),
                Detail => continue,
                Number => self.get::<i64>(name)?.to_string(),
                Id => self.get::<u64>(name)?.to_string(),
                Text => self.get(name)?,
                State => match ["open", "closed", "any"].get(self.get::<usize>(name)?) {
                    Some(state) => (*state).to_owned(),
                    None => return Err(format!("option {name:?}: expected 0 (open), 1 (closed) or 2 (any)")),
                },
            };
            pairs.push(((*parameter).to_owned(), value));
        }
        Ok(Query(pairs))
    }
}

const DETAIL: Member = ("subscriptions_detail", "subs", Detail);
const SUBS: Member = ("subscriptions", "subs", Flag);
const OFFSET: Member = ("offset", "offset", Number);
const LIMIT: Member = ("limit", "limit", Number);
const ACCOUNT: Member = ("account", "acc", Text);

pub(super) const VARZ: PageOptions = PageOptions { members: &[], page: |_| Ok(Page::Varz) };

pub(super) const CONNZ: PageOptions = PageOptions {
    members: &[
        DETAIL,
        SUBS,
        OFFSET,
        LIMIT,
        ("sort", "sort", Text),
        ("auth", "auth", Flag),
        ("cid", "cid", Id),
        ("mqtt_client", "mqtt_client", Text),
        ("state", "state", State),
        ("user", "user", Text),
        ("acc", "acc", Text),
        ("filter_subject", "filter_subject", Text),
    ],
    page: |query| ConnzParams::parse(query).map(Page::Connz),
};

pub(super) const SUBSZ: PageOptions = PageOptions {
    members: &[SUBS, OFFSET, LIMIT, ACCOUNT, ("test", "test", Text)],
    page: |query| SubszParams::parse(query).map(Page::Subsz),
};

pub(super) const ACCOUNT_SUBSZ: PageOptions =
    PageOptions { page: |query| Ok(Page::Subsz(SubszParams::parse(query)?.with_list())), ..SUBSZ };

pub(super) const ROUTEZ: PageOptions = PageOptions { members: &[DETAIL, SUBS], page: Page::routez };

pub(super) const GATEWAYZ: PageOptions = PageOptions {
    members: &[DETAIL, SUBS, ("name", "gw_name", Text), ("accounts", "accs", Flag), ("account_name", "acc_name", Text)],
    page: |query| GatewayzParams::parse(query).map(Page::Gatewayz),
};

pub(super) const LEAFZ: PageOptions =
    PageOptions { members: &[SUBS, ACCOUNT], page: |query| LeafzParams::parse(query).map(Page::Leafz) };

pub(super) const ACCOUNTZ: PageOptions =
    PageOptions { members: &[ACCOUNT], page: |query| Ok(Page::Accountz(query.get("acc").to_owned())) };

pub(super) const ACCOUNT_INFO: PageOptions =
    PageOptions { members: &[], page: |query| Ok(Page::AccountDetail(query.get("acc").to_owned())) };

pub(super) const JSZ: PageOptions = PageOptions {
    members: &[
        ACCOUNT,
        OFFSET,
        LIMIT,
        ("accounts", "accounts", Flag),
        ("streams", "streams", Flag),
        ("consumer", "consumers", Flag),
        ("direct_consumer", "direct-consumers", Flag),
        ("config", "config", Flag),
        ("leader_only", "leader-only", Flag),
        ("raft", "raft", Flag),
        ("stream_leader_only", "stream-leader-only", Flag),
    ],
    page: |query| JszParams::parse(query).map(Page::Jsz),
};

pub(super) const ACCOUNT_JSZ: PageOptions =
    PageOptions { page: |query| JszParams::parse(query).map(Page::AccountStreams), ..JSZ };

pub(super) const RAFTZ: PageOptions = PageOptions {
    members: &[ACCOUNT, ("group", "group", Text)],
    page: |query| Ok(Page::Raftz(RaftzParams::new(query))),
};

pub(super) const IPQUEUESZ: PageOptions =
    PageOptions { members: &[("all", "all", Flag), ("filter", "queues", Text)], page: Page::ipqueuesz };

pub(super) const HEALTHZ: &[Member] = &[
    ("js-enabled", "js-enabled", Flag),
    ("js-enabled-only", "js-enabled-only", Flag),
    ("js-server-only", "js-server-only", Flag),
    ("js-meta-only", "js-meta-only", Flag),
    ("account", "account", Text),
    ("stream", "stream", Text),
    ("consumer", "consumer", Text),
    ("details", "details", Flag),
];
