//! `/subsz`: how the subscription indexes are used, and a page of subscriptions.
//!
//! Subscriptions may be many, so the shards are asked for some of them at a time, and only what is on the page is kept.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use serde::Serialize;

use super::connz_params::DEFAULT_LIMIT;
use crate::base::clock::timestamp;
use crate::base::subject;
use crate::config::DEFAULT_ACCOUNT;
use crate::monitor::http::query::Query;
use crate::monitor::{Facts, ServiceReport, ServiceWant};
use crate::shard::snapshot::{IndexSnapshot, ListedSubscription, PLACES_AT_ONCE, ShardSnapshot, SubSnapshot, Want};

/// How long the shards may be asked for further subscriptions.
const LISTING_TIME: Duration = Duration::from_secs(8);

/// Parameters, decoded and related to each other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SubszParams {
    lists: bool,
    offset: usize,
    limit: usize,
    /// Only subscriptions that take messages on this subject.
    test: Option<String>,
    account: Option<String>,
}

impl SubszParams {
    /// Decodes a query; the error is the text of the 400 answer, the reference's for the first parameter it rejects.
    pub(crate) fn parse(query: &Query) -> Result<Self, String> {
        let lists = query.boolean("subs")?;
        let offset = usize::try_from(query.int("offset")?).unwrap_or(0);
        let limit = usize::try_from(query.int("limit")?).ok().filter(|limit| *limit > 0).unwrap_or(DEFAULT_LIMIT);
        let text = |name| Some(query.get(name).to_owned()).filter(|text| !text.is_empty());
        let test = text("test");
        if let Some(test) = test.as_ref().filter(|test| !is_literal(test.as_bytes())) {
            return Err(format!("invalid test subject, must be valid publish subject: {test}"));
        }
        Ok(Self { lists, offset, limit, test, account: text("acc") })
    }

    /// The same with a list of subscriptions.
    pub(crate) fn with_list(self) -> Self {
        Self { lists: true, ..self }
    }

    fn selects(&self, listed: &ListedSubscription) -> bool {
        let takes = |test: &String| subject::matches(listed.subscription.subject.as_bytes(), test.as_bytes());
        self.is_of_account(&listed.account) && self.test.as_ref().is_none_or(takes)
    }

    fn is_of_account(&self, name: &str) -> bool {
        self.account.as_ref().is_none_or(|account| account == name)
    }
}

/// Whether a subject means only itself. As in the reference, blanks may stand in it.
fn is_literal(test: &[u8]) -> bool {
    !subject::has_wildcard(test) && subject::tokens(test).all(|token| !token.is_empty())
}

#[derive(Serialize)]
pub(crate) struct Subsz {
    server_id: String,
    now: String,
    #[serde(flatten)]
    stats: IndexStats,
    total: usize,
    offset: usize,
    limit: usize,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    subscriptions_list: Vec<Subscription>,
}

/// How some indexes are used.
#[derive(Serialize)]
pub(crate) struct IndexStats {
    num_subscriptions: u64,
    num_cache: u64,
    num_inserts: u64,
    num_removes: u64,
    num_matches: u64,
    cache_hit_rate: f64,
    max_fanout: u64,
    avg_fanout: f64,
}

impl IndexStats {
    /// Of all shards and accounts together; the largest fan-out is that of one shard.
    pub(crate) fn new<'a>(indexes: impl Iterator<Item = &'a IndexSnapshot> + Clone) -> Self {
        let sum = |count: fn(&IndexSnapshot) -> u64| indexes.clone().map(count).sum::<u64>();
        let matches = sum(|it| it.hits + it.misses);
        let ratio = |part: u64, whole: u64| if whole == 0 { 0.0 } else { part as f64 / whole as f64 };
        Self {
            num_subscriptions: sum(|it| it.subscriptions),
            num_cache: sum(|it| it.memo_entries),
            num_inserts: sum(|it| it.inserts),
            num_removes: sum(|it| it.removes),
            num_matches: matches,
            cache_hit_rate: ratio(sum(|it| it.hits), matches),
            max_fanout: indexes.clone().map(|it| it.fanout_max).max().unwrap_or(0),
            avg_fanout: ratio(sum(|it| it.fanout_sum), sum(|it| it.fanout_entries)),
        }
    }
}

#[derive(Serialize)]
struct Subscription {
    account: String,
    account_tag: String,
    #[serde(flatten)]
    subscription: SubSnapshot,
    cid: u64,
}

impl From<ListedSubscription> for Subscription {
    fn from(listed: ListedSubscription) -> Self {
        let ListedSubscription { account, account_tag, cid, subscription } = listed;
        Self { account: account.to_string(), account_tag: account_tag.to_string(), subscription, cid }
    }
}

/// Answers a request with what `ask` gets from the shards. `None` if they do not tell all in time.
pub(crate) fn subsz(facts: &Facts, params: &SubszParams, ask: impl Fn(Want) -> Vec<ShardSnapshot>) -> Option<Subsz> {
    let service = ServiceWant { streaming: facts.options.streaming.is_some(), ..ServiceWant::default() }.into();
    let mut first = ask(Want { indexes: true, places_from: params.lists.then_some(0), service, ..Want::default() });
    add_streaming(&mut first);
    let stats = IndexStats::new(
        first.iter().flat_map(|shard| &shard.indexes).filter(|index| params.is_of_account(&index.account)),
    );
    let (total, subscriptions_list) = if params.lists { list(params, first, ask)? } else { (0, Vec::new()) };
    Some(Subsz {
        server_id: facts.server_id.clone(),
        now: timestamp(SystemTime::now()),
        stats,
        total,
        offset: params.offset,
        limit: params.limit,
        subscriptions_list,
    })
}

/// Shows NATS Streaming as the client that it is in nats-streaming-server: subscribed to the subjects of requests, and
/// to an inbox for the acknowledgements of each active subscription. Tools wait for these to appear.
fn add_streaming(shards: &mut [ShardSnapshot]) {
    let (account, mut sids) = (Arc::<str>::from(DEFAULT_ACCOUNT), 1_u64..);
    for shard in shards {
        let Some(streaming) = ServiceReport::take(shard).and_then(|service| service.streaming) else { continue };
        let subscriptions = streaming.channels.into_iter().flat_map(|channel| channel.subscriptions);
        let inboxes = subscriptions.filter(|subscription| !subscription.is_offline).map(|active| active.ack_inbox);
        let mut index = IndexSnapshot { account: account.to_string(), ..IndexSnapshot::default() };
        for (subject, sid) in streaming.request_subjects.into_iter().chain(inboxes).zip(&mut sids) {
            let subscription = SubSnapshot { subject, queue: None, sid: sid.to_string(), msgs: 0, max: None };
            shard.listed.push(ListedSubscription {
                account: account.clone(),
                account_tag: account.clone(),
                cid: 0,
                subscription,
            });
            index.subscriptions += 1;
            index.inserts += 1;
        }
        shard.indexes.push(index);
    }
}

/// How many subscriptions are selected, and those on the page, in the order of their places: one that stays keeps its
/// place among them.
fn list(
    params: &SubszParams,
    first: Vec<ShardSnapshot>,
    ask: impl Fn(Want) -> Vec<ShardSnapshot>,
) -> Option<(usize, Vec<Subscription>)> {
    let (mut total, mut page) = (0, Vec::new());
    visit_subscriptions(first, ask, |listed| {
        if params.selects(&listed) {
            if total >= params.offset && page.len() < params.limit {
                page.push(listed.into());
            }
            total += 1;
        }
    })?;
    Some((total, page))
}

/// Goes through all subscriptions, of which `shards` have the first places. `None` if the rest is not told in time.
pub(crate) fn visit_subscriptions(
    mut shards: Vec<ShardSnapshot>,
    ask: impl Fn(Want) -> Vec<ShardSnapshot>,
    mut visit: impl FnMut(ListedSubscription),
) -> Option<()> {
    let (deadline, count, mut from) = (Instant::now() + LISTING_TIME, shards.len(), 0);
    loop {
        let places = shards.iter().map(|shard| shard.places).max().unwrap_or(0);
        shards.into_iter().flat_map(|shard| shard.listed).for_each(&mut visit);
        from += PLACES_AT_ONCE;
        if from >= places {
            return Some(());
        }
        shards = ask(Want { places_from: Some(from), ..Want::default() });
        if shards.len() < count || Instant::now() >= deadline {
            return None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitor::fake::{FakeServer, facts, shard, sub};

    fn listed(cid: u64, account: &str, subject: &str) -> ListedSubscription {
        ListedSubscription {
            account: account.into(),
            account_tag: account.into(),
            cid,
            subscription: sub("1", subject, None),
        }
    }

    fn server() -> FakeServer {
        let shards = (0..2).map(|number| {
            let indexes = ["A", "B"].map(|account| IndexSnapshot {
                account: account.into(),
                subscriptions: 2,
                inserts: 5,
                removes: 3,
                hits: 1,
                misses: 3,
                memo_entries: 6,
                fanout_entries: 4,
                fanout_sum: 6,
                fanout_max: 3 + u64::from(number),
            });
            let many =
                (0..3 * PLACES_AT_ONCE as u64).map(|cid| listed(cid, "A", if cid % 2 == 0 { "a.b" } else { "a.*" }));
            let listed: Vec<_> = many.chain([listed(7, "B", "only")]).collect();
            ShardSnapshot { indexes: indexes.into(), places: listed.len(), listed, ..shard(number, 1, Vec::new()) }
        });
        FakeServer::start(facts(), shards.collect())
    }

    /// Numbers are those of all shards, of one account if that is asked for.
    #[test]
    fn numbers_of_all_shards() {
        let server = server();
        for (query, times) in [("", 4), ("?acc=B", 2), ("?acc=none", 0)] {
            let body = server.json(&format!("/subsz{query}"));
            let keys = ["num_subscriptions", "num_inserts", "num_removes", "num_matches", "num_cache"];
            assert_eq!(keys.map(|key| body[key].as_u64()), [2, 5, 3, 4, 6].map(|one| Some(one * times)), "{body}");
            let ratios = (body["cache_hit_rate"].as_f64(), body["avg_fanout"].as_f64(), body["max_fanout"].as_u64());
            let expected = if times == 0 { (0.0, 0.0, 0) } else { (0.25, 1.5, 4) };
            assert_eq!(ratios, (Some(expected.0), Some(expected.1), Some(expected.2)));
            assert_eq!((&body["total"], &body["limit"]), (&0.into(), &1024.into()));
            assert!(body.get("subscriptions_list").is_none());
        }
        server.server.stop();
    }

    /// Pages go through all subscriptions, however many there are, and each is on one of them.
    #[test]
    fn pages_of_all_subscriptions() {
        let server = server();
        let all = 3 * PLACES_AT_ONCE;
        for (query, total) in [
            ("", 2 * all + 2),
            ("&acc=A", 2 * all),
            ("&acc=B", 2),
            ("&test=a.b", 2 * all),
            ("&test=a.c", all),
            ("&test=a.c&acc=B", 0),
        ] {
            let mut seen = 0;
            loop {
                let body = server.json(&format!("/subscriptionsz?subs=1&limit=2500&offset={seen}{query}"));
                assert_eq!(body["total"], total, "{query}");
                let page = body["subscriptions_list"].as_array().map_or(0, Vec::len);
                assert_eq!(page, (total - seen).min(2500), "{query}");
                seen += page;
                if page == 0 {
                    break;
                }
            }
        }
        server.server.stop();
    }

    #[test]
    fn refusals() {
        let refused = |query: &str| SubszParams::parse(&Query::parse(query)).unwrap_err();
        let test = "invalid test subject, must be valid publish subject: ";
        assert_eq!(refused("test=a.*"), format!("{test}a.*"));
        assert_eq!(refused("test=a..b"), format!("{test}a..b"));
        assert!(SubszParams::parse(&Query::parse("test=a+b")).is_ok());
        assert_eq!(
            refused("subs=detail&limit=x"),
            "Error decoding boolean for 'subs': strconv.ParseBool: parsing \"detail\": invalid syntax"
        );
        assert_eq!(refused("limit=x"), "Error decoding int for 'limit': strconv.Atoi: parsing \"x\": invalid syntax");
        let params = SubszParams::parse(&Query::parse("offset=-1&limit=-1")).unwrap();
        assert_eq!((params.offset, params.limit), (0, 1024));
    }
}
