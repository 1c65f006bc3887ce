//! Which servers get the replicas of a stream.

use std::collections::BTreeSet;

use super::directory::{Load, ServerRecord};
use crate::base::server_id::ServerId;
use crate::jetstream::api::config::stream::StreamConfig;
use crate::jetstream::api::errors::{self, ApiError};

/// The tag of a server that takes no replicas.
const EXCLUDED: &str = "!jetstream";
/// Of a stream's placement. Every server keeps every stream's configuration in memory.
const TAG_BYTES_MAX: usize = 4096;

/// A server of the meta group.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate<'a> {
    pub(super) id: ServerId,
    pub(super) record: &'a ServerRecord,
    pub(super) cluster: &'a str,
    pub(super) load: Load,
    /// Bytes on disk and in memory, as last reported.
    pub(super) held: [i64; 2],
    pub(super) is_online: bool,
    pub(super) is_full: bool,
}

impl Candidate<'_> {
    /// Bytes that streams may still reserve.
    fn room(&self, is_memory: bool) -> i128 {
        let kind = usize::from(is_memory);
        let total = self.record.limits[kind].total.unwrap_or(i64::MAX);
        i128::from(total) - self.load.reserved[kind].max(self.held[kind].into())
    }

    /// Whether a stream may reserve `bytes`, of which it has `replaced` already.
    pub(super) fn has_room(&self, (bytes, is_memory): (i64, bool), replaced: i64) -> bool {
        let limit = self.record.limits[usize::from(is_memory)];
        match limit.total {
            _ if bytes <= replaced => true,
            Some(_) => i128::from(bytes - replaced) <= self.room(is_memory),
            None => limit.single.is_none_or(|single| bytes <= single.max(1)),
        }
    }
}

/// Why servers were passed over, in the order in which the reference tells it.
#[derive(Debug, Default)]
struct Reasons<'a> {
    offline: bool,
    excluded: bool,
    no_room: bool,
    not_unique: bool,
    too_many_assets: bool,
    unmatched_tags: BTreeSet<&'a str>,
    excluded_tags: BTreeSet<&'a str>,
}

impl Reasons<'_> {
    fn text(&self) -> String {
        let flags = [
            (self.offline, "peer offline"),
            (self.excluded, "exclude tag set"),
            (self.no_room, "insufficient storage"),
            (self.not_unique, "server tag not unique"),
            (self.too_many_assets, "miscellaneous issue"),
        ];
        let mut text: String =
            flags.iter().filter(|(is_set, _)| *is_set).map(|(_, text)| format!(", {text}")).collect();
        for (tags, what) in [(&self.unmatched_tags, "not matched"), (&self.excluded_tags, "excluded")] {
            if !tags.is_empty() {
                let tags: Vec<_> = tags.iter().map(|tag| format!("'{tag}'")).collect();
                text += &format!(", tags {what} [{}]", tags.join(", "));
            }
        }
        text
    }
}

/// The cluster that is to have all replicas of a stream, unless its placement names one.
#[derive(Clone, Copy, Debug)]
pub(super) enum Site<'a> {
    Only(&'a str),
    /// Any other will do if the stream does not fit there: first those with the fewest replicas on each server.
    Preferred(&'a str),
}

/// As [`place_among`] the candidates of one cluster. A refusal tells why the stream does not fit where it should be.
pub(super) fn place(
    config: &StreamConfig,
    candidates: &[Candidate<'_>],
    site: Site<'_>,
    kept: &[ServerId],
    unique_tag: Option<&str>,
) -> Result<Vec<ServerId>, ApiError> {
    let members = |cluster: &str| Vec::from_iter(candidates.iter().copied().filter(|it| it.cluster == cluster));
    let place_in = |cluster: &str| place_among(config, members(cluster), kept, unique_tag);
    let named = config.placement.as_ref().map(|placement| &*placement.cluster).filter(|name| !name.is_empty());
    match named.map_or(site, Site::Only) {
        Site::Only(cluster) => place_in(cluster),
        Site::Preferred(cluster) => place_in(cluster).or_else(|refusal| {
            // An edge may be away for long, so it gets only what is meant for it.
            let others = candidates.iter().filter(|it| !it.record.is_observer || has_wanted_tag(config));
            let others = BTreeSet::from_iter(others.map(|it| it.cluster).filter(|other| *other != cluster));
            let mut others = Vec::from_iter(others);
            others.sort_by_cached_key(|other| {
                let members = members(other);
                members.iter().map(|it| it.load.streams).sum::<i64>() / members.len() as i64
            });
            // A client's cluster may have no JetStream at all, which explains nothing.
            let mut refusal = Some(refusal).filter(|_| others.is_empty() || !members(cluster).is_empty());
            let servers =
                others.into_iter().find_map(|it| place_in(it).map_err(|why| _ = refusal.get_or_insert(why)).ok());
            servers.ok_or_else(|| refusal.expect("one cluster has been tried"))
        }),
    }
}

fn has_wanted_tag(config: &StreamConfig) -> bool {
    config.placement.iter().flat_map(|placement| &placement.tags).any(|tag| !tag.starts_with('!'))
}

/// The servers for a stream, its first leader first. A minority of them may be offline. Among equal `candidates` the
/// earlier ones are taken. Those that hold a replica are `kept` if they fit, the earlier ones first.
fn place_among(
    config: &StreamConfig,
    mut candidates: Vec<Candidate<'_>>,
    kept: &[ServerId],
    unique_tag: Option<&str>,
) -> Result<Vec<ServerId>, ApiError> {
    let replicas = config.replicas();
    let tags = config.placement.as_ref().map(|placement| &placement.tags[..]).unwrap_or_default();
    if tags.iter().map(|tag| tag.len() + 1).sum::<usize>() > TAG_BYTES_MAX {
        return Err(ApiError::placement(format!(
            "placement tags are too long, maximum allowed is {TAG_BYTES_MAX} bytes"
        )));
    }
    let unique_tag = unique_tag.filter(|prefix| !tags.iter().any(|tag| tag.to_lowercase().starts_with(prefix)));
    let (bytes, is_memory) = config.reservation();
    candidates.sort_by_key(|it| {
        let replicated = if replicas > 1 { it.load.replicated } else { 0 };
        let place = kept.iter().position(|id| *id == it.id);
        (place.is_none(), !it.is_online, place, replicated, it.load.streams, -it.room(is_memory))
    });
    let (mut reasons, mut chosen, mut zones) = (Reasons::default(), Vec::new(), BTreeSet::new());
    for candidate in candidates {
        let ServerRecord { tags: own, max_ha_assets, .. } = candidate.record;
        let has = |tag: &str| own.contains(&tag.to_lowercase());
        let unfit = tags.iter().find(|tag| tag.strip_prefix('!').map_or_else(|| !has(tag), has));
        let is_new = !kept.contains(&candidate.id);
        let zone = |prefix| own.iter().find(|tag| tag.starts_with(prefix));
        if has(EXCLUDED) {
            reasons.excluded = true;
        } else if let Some(tag) = unfit {
            match tag.strip_prefix('!') {
                Some(tag) => reasons.excluded_tags.insert(tag),
                None => reasons.unmatched_tags.insert(tag),
            };
        } else if is_new && (candidate.is_full || !candidate.has_room((bytes.max(1), is_memory), 0)) {
            reasons.no_room = true;
        } else if is_new && replicas > 1 && max_ha_assets.is_some_and(|max| candidate.load.replicated >= max) {
            reasons.too_many_assets = true;
        } else if unique_tag.is_some_and(|prefix| zone(prefix).is_none_or(|zone| !zones.insert(zone))) {
            reasons.not_unique = true;
        } else if chosen.len() < replicas {
            chosen.push(candidate);
        }
    }
    let online = chosen.iter().filter(|it| it.is_online).count();
    if chosen.len() == replicas && online > replicas / 2 {
        chosen.sort_by_key(|it| (!it.is_online, it.load.first));
        return Ok(chosen.iter().map(|it| it.id).collect());
    }
    reasons.offline = online < chosen.len();
    Err(match reasons.no_room && bytes == 0 && !reasons.offline {
        // The reference places such a stream, and its servers refuse it.
        true => errors::no_room(is_memory),
        false => ApiError::placement(format!("no suitable peers for placement{}", reasons.text())),
    })
}

#[cfg(test)]
mod tests {
    use super::super::directory::Limit;
    use super::*;

    /// Places a stream on servers that are given by name, tags, and whether they are online. Each has 100 bytes of disk.
    fn placed(config: &str, servers: &[(&str, &[&str], bool)], unique_tag: Option<&str>) -> String {
        let record = |(name, tags, _): &(&str, &[&str], bool)| ServerRecord {
            name: (*name).to_owned(),
            tags: tags.iter().map(|tag| (*tag).to_owned()).collect(),
            limits: [Limit { total: Some(100), single: None }, Limit { total: Some(0), single: None }],
            ..ServerRecord::default()
        };
        let records: Vec<_> = servers.iter().map(record).collect();
        let candidates = records.iter().zip(servers).map(|(record, (name, _, is_online))| Candidate {
            id: ServerId::of(name),
            record,
            cluster: "",
            load: Load::default(),
            held: [0; 2],
            is_online: *is_online,
            is_full: false,
        });
        let name = |id: &ServerId| servers.iter().find(|(name, ..)| ServerId::of(name) == *id).unwrap().0;
        match place_among(&serde_json::from_str(config).unwrap(), candidates.collect(), &[], unique_tag) {
            Ok(ids) => ids.iter().map(name).collect(),
            Err(error) => error.description.replace("no suitable peers for placement", "none"),
        }
    }

    #[test]
    fn servers_are_chosen_or_the_reasons_told() {
        let servers: &[(&str, &[&str], bool)] =
            &[("a", &["az:1"], false), ("b", &["az:2", "ssd"], true), ("c", &["az:2"], true), ("d", &[EXCLUDED], true)];
        let cases = [
            (r#"{"num_replicas":3}"#, None, "bca"),
            (r#"{"num_replicas":4}"#, None, "none, peer offline, exclude tag set"),
            (r#"{"placement":{"tags":["SSD"]}}"#, None, "b"),
            (r#"{"placement":{"tags":["!ssd"]}}"#, None, "c"),
            (
                r#"{"placement":{"tags":["az:1"]}}"#,
                None,
                "none, peer offline, exclude tag set, tags not matched ['az:1']",
            ),
            (r#"{"num_replicas":2}"#, Some("az:"), "none, peer offline, exclude tag set, server tag not unique"),
            (r#"{"num_replicas":2,"placement":{"tags":["az:2"]}}"#, Some("az:"), "bc"),
            (r#"{"max_bytes":100}"#, None, "b"),
            (r#"{"max_bytes":101}"#, None, "none, exclude tag set, insufficient storage"),
            (r#"{"storage":"memory"}"#, None, "insufficient memory resources available"),
        ];
        for (config, unique_tag, expected) in cases {
            assert_eq!(placed(config, servers, unique_tag), expected, "{config}");
        }
        let many = serde_json::json!({"placement": {"tags": vec!["!x"; TAG_BYTES_MAX]}}).to_string();
        assert_eq!(placed(&many, servers, None), "placement tags are too long, maximum allowed is 4096 bytes");
    }
}
