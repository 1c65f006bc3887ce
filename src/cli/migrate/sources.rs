//! Where the sources of a stream go on in Leat.
//!
//! Each copy names the number that it had in its source. But the last copies may be gone, as jobs that are done, and not
//! every server tells the position. So the stream is watched, with its consumers paused, until each source shows one of these:
//!
//! | Sign | Position |
//! |---|---|
//! | a copy behind which no message has left the stream | the number in its header |
//! | a number in the stream's info, and silence | that number |
//! | a heartbeat without lag | the end that the source had before; for an external one, the time of the stream's last message |
//!
//! Copies that come later stay in the stream, and Leat searches those before it goes on.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::say;
use crate::cli::remote::api::{OriginInfo, StoredMessage, StreamInfo, StreamState};
use crate::cli::remote::client::Client;
use crate::cli::remote::error::Result;
use crate::cli::remote::reader::Reader;
use crate::jetstream::api::config::origins::{StreamSource, is_identity};
use crate::jetstream::api::config::stream::{DiscardPolicy, RetentionPolicy, StreamConfig};
use crate::jetstream::feed::{Position, Positions};
use crate::wire::headers::header_value;

/// How many of the last numbers are looked at for copies.
const TAIL: u64 = 256;
/// A source that has more to deliver is not silent for so long. Heartbeats come each second.
const SILENCE: Duration = Duration::from_millis(500);
const POLL: Duration = Duration::from_millis(50);
/// nats-server takes ten seconds to notice that the consumer of a source is gone.
const RETRY_TIMEOUT: Duration = Duration::from_secs(15);

/// The positions of the sources of a stream whose consumers are paused. Those that Leat finds by itself are left out.
pub(super) async fn positions(origin: &Client, name: &str) -> Result<Positions> {
    let first = origin.stream(name).await?;
    let (config, mut positions) = (first.promoted(1)?, Positions::new());
    if config.sealed || first.state.messages == first.state.last_seq {
        return Ok(positions);
    }
    let mut open = Vec::new();
    // A source with a configured consumer goes on where that is.
    for source in config.sources.iter().filter(|source| source.consumer.is_none()) {
        open.extend(end_of(origin, source, &first.state).await?.map(|end| (source, end)));
    }
    let (begun, mut seen_seq) = (Instant::now(), first.state.last_seq.saturating_sub(TAIL));
    while !open.is_empty() {
        let watched = begun.elapsed();
        let stream = origin.stream(name).await?;
        let end_seq = stream.state.last_seq;
        // What has left the stream since it was paused was never for a consumer.
        let mut found = last_copies(origin, name, seen_seq, first.state.last_seq, end_seq).await?;
        seen_seq = end_seq;
        let may_wait = may_be_full(&config, &stream.state, origin.info().max_payload);
        open.retain(|(source, end)| {
            let position = match (found.remove(&source.index_name()), silent_info(&stream, source)) {
                (Some(copy), _) => Position { floor: end.floor, ..copy },
                (_, Some((&OriginInfo { seq: Some(last @ 1..), .. }, _))) => Position { last, time: 0, ..end.clone() },
                (_, Some((OriginInfo { lag: 0, error: None, .. }, silence))) if silence < watched && !may_wait => {
                    end.clone()
                }
                _ => return true,
            };
            positions.insert(source.index_name(), position);
            false
        });
        match open.first() {
            None => {}
            Some(_) if watched < RETRY_TIMEOUT => sleep(POLL).await,
            Some((source, _)) if config.retention != RetentionPolicy::Limits => {
                let remedy =
                    if may_wait { "let its workers make room" } else { "let it catch up, or remove that source" };
                let source = &source.name;
                return Err(format!(
                    "it does not show how far it has copied {source}, and would repeat jobs: {remedy}"
                )
                .into());
            }
            Some(_) => {
                for (StreamSource { name: source, .. }, _) in open.drain(..) {
                    say(format_args!(
                        "{name}: {source} is not caught up, and goes on after its last copy that is left"
                    ));
                }
            }
        }
    }
    Ok(positions)
}

/// The position of a source once all is copied that it has now; `None` if there is nothing to pass over.
async fn end_of(origin: &Client, source: &StreamSource, copy: &StreamState) -> Result<Option<Position>> {
    let (last, time, is_queue) = if source.external.is_some() {
        (0, copy.last_ts, false)
    } else {
        let Some(StreamInfo { state, config, .. }) = origin.find_stream(&source.name).await? else { return Ok(None) };
        if state.last_seq < source.opt_start_seq.max(1) {
            return Ok(None);
        }
        (state.last_seq, state.last_ts, config["retention"] == "workqueue")
    };
    if time.0.is_some() && time.0 < source.opt_start_time.0 {
        return Ok(None);
    }
    // A work queue may have been switched with jobs that were copied afterwards. From this floor Leat takes them off.
    let floor = (is_queue && source.opt_start_time.is_none()).then(|| source.opt_start_seq.saturating_sub(1));
    Ok(Some(Position { last, time: time.0.unwrap_or(0), floor, searched: Some(copy.last_seq), ..Position::default() }))
}

/// The last copy of each source among the messages after `seen_seq`. Copies before a gap up to `paused_seq` do not count.
async fn last_copies(origin: &Client, name: &str, seen_seq: u64, paused_seq: u64, end_seq: u64) -> Result<Positions> {
    let (mut reader, mut found, mut next_seq) =
        (Reader::new(origin, name, seen_seq + 1..=end_seq), Positions::new(), seen_seq + 1);
    loop {
        let message = reader.take().await?;
        if next_seq <= paused_seq && message.as_ref().is_none_or(|message| message.seq > next_seq) {
            found.clear();
        }
        let Some(message) = message else { return Ok(found) };
        next_seq = message.seq + 1;
        found.extend(copied_from(&message));
    }
}

/// The index name of the source of a copy, and the position that it stands for.
fn copied_from(message: &StoredMessage) -> Option<(String, Position)> {
    let words: Vec<_> =
        str::from_utf8(header_value(&message.headers, "Nats-Stream-Source")?).ok()?.split(' ').collect();
    let [source, seq, filters, destinations, ..] = words[..] else { return None };
    let identity = words.get(5).copied().filter(|word| is_identity(word.as_bytes())).unwrap_or_default().to_owned();
    let position = Position { last: seq.parse().ok()?, identity, searched: Some(message.seq), ..Position::default() };
    Some((format!("{source} {filters} {destinations}"), position))
}

/// What the info of a stream says of a source that is silent, so that no copy is on its way, and for how long it has been.
fn silent_info<'a>(stream: &'a StreamInfo, source: &StreamSource) -> Option<(&'a OriginInfo, Duration)> {
    let info = stream.sources.iter().flatten().find(|info| info.origin.index_name() == source.index_name())?;
    let silence = u64::try_from(info.active).map_or(Duration::MAX, Duration::from_nanos);
    (silence >= SILENCE).then_some((info, silence))
}

/// Whether copies may be refused for lack of room. nats-server shows no lag for the last two of those.
fn may_be_full(config: &StreamConfig, state: &StreamState, max_payload: usize) -> bool {
    let reaches = |amount: u64, max: i64| max > 0 && amount >= max.unsigned_abs();
    let is_near_limit =
        reaches(state.messages, config.max_msgs) || reaches(state.bytes + max_payload as u64, config.max_bytes);
    config.discard == DiscardPolicy::New && state.messages > 0 && (is_near_limit || config.discard_new_per_subject)
}
