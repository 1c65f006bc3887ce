//! `/metrics`, in the text format of Prometheus: Leat's [`own`] metrics, and those of the usual [`exporter`].
//!
//! Nothing is registered or kept: each scrape is encoded from what the sampler has. No label names a connection, a subject
//! or an ephemeral consumer, and only so many streams and durable consumers get series.

mod exporter;
mod families;
mod own;

use std::fmt;
use std::sync::Arc;

use axum::http::HeaderValue;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, prometheus_text};
use prometheus_client::registry::Registry;

use self::families::Families;
use super::http::Made;
use super::sampler::{Connections, ROWS_MAX, Sample, Sampler, StreamRow, Streams, Vitals};
use super::{Query, Unmade};
use crate::jetstream::report::ConsumerSummary;

/// Streams, and consumers, that get series if nothing else is said.
const LIMIT_DEFAULT: usize = 500;
const PREFIX_BYTES_MAX: usize = 32;

/// Parameters of `/metrics`.
#[derive(Debug)]
pub(super) struct Params {
    limit: usize,
    /// Stands for the first word of the exporter's names.
    prefix: Option<String>,
}

/// What one answer is made of.
#[derive(Debug)]
struct Scrape {
    params: Params,
    vitals: Vitals,
    is_healthy: bool,
    /// `None` while a core does not answer.
    streams: Option<Arc<Sample<Option<Streams>>>>,
    connections: Option<Arc<Sample<Option<Connections>>>>,
}

impl Params {
    /// Decodes a query; the error is the text of the 400 answer.
    pub(super) fn parse(query: &Query) -> Result<Self, String> {
        let limit = match query.get("limit") {
            "" => Some(LIMIT_DEFAULT),
            text => text.parse().ok().filter(|limit| *limit <= ROWS_MAX),
        };
        let limit = limit.ok_or_else(|| format!("'limit' must be a number from 0 to {ROWS_MAX}"))?;
        let prefix = query.get("prefix");
        let is_name = prefix.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
            && !prefix.starts_with(|first: char| first.is_ascii_digit())
            && prefix.len() <= PREFIX_BYTES_MAX;
        if !is_name {
            return Err(format!(
                "'prefix' must be at most {PREFIX_BYTES_MAX} letters, digits and underscores, and not begin with a digit"
            ));
        }
        Ok(Self { limit, prefix: (!prefix.is_empty()).then(|| prefix.to_owned()) })
    }
}

/// Makes the answer. It waits for the shards.
pub(super) fn scrape(sampler: &Sampler, params: Params) -> Result<Made, Unmade> {
    let vitals = sampler.vitals();
    // Waiting for a silent core several times would outlast the timeout of Prometheus.
    let is_complete = vitals.is_complete();
    let scrape = Scrape {
        params,
        is_healthy: sampler.problem(&vitals).is_none(),
        streams: is_complete.then(|| sampler.streams()),
        connections: is_complete.then(|| sampler.connections()),
        vitals,
    };
    let (mut registry, mut text) = (Registry::default(), String::new());
    registry.register_collector(Box::new(scrape));
    prometheus_text::encode(&mut text, &registry).map_err(|_| Unmade::Failed)?;
    Ok(Made { content_type: HeaderValue::from_static(prometheus_text::CONTENT_TYPE), bytes: text.into_bytes() })
}

impl Collector for Scrape {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let out = &mut Families(encoder);
        own::encode(self, out)?;
        exporter::encode(self, out)
    }
}

impl Scrape {
    /// `None` also without JetStream.
    fn streams(&self) -> Option<&Streams> {
        self.streams.as_ref()?.value.as_ref().filter(|_| self.vitals.jetstream.is_some())
    }

    fn connections(&self) -> Option<&Connections> {
        self.connections.as_ref()?.value.as_ref()
    }

    /// The streams that get series.
    fn chosen_streams(&self) -> impl Iterator<Item = &StreamRow> {
        self.streams().into_iter().flat_map(|all| &all.streams).take(self.params.limit)
    }

    /// The consumers that get series. Each ephemeral one would leave some behind in Prometheus.
    fn chosen_consumers(&self) -> impl Iterator<Item = &ConsumerSummary> {
        let all = self.streams().into_iter().flat_map(|all| &all.consumers);
        all.filter(|consumer| consumer.config.is_durable()).take(self.params.limit)
    }
}
