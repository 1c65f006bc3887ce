//! The streams that a stream copies: the one that it mirrors, or its sources.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};

use serde::{Deserialize, Serialize};

use super::stream::{StreamConfig, is_default};
use super::{invalid_if, refuse_if};
use crate::auth::accounts::mapping::Mappings;
use crate::base::server_id::name_hash;
use crate::base::subject::{OverlapSet, intersection, is_subset, is_valid_literal, is_valid_subscription, overlaps};
use crate::config::access::mappings::{Destination, Mapping, TransformPurpose, transform};
use crate::config::jetstream::is_valid_name;
use crate::jetstream::api::errors::{ApiError, fixed};
use crate::jetstream::api::limits::{COMPARISONS_MAX, TOO_MANY_COMPARISONS, spend_comparison};
use crate::jetstream::api::time::WireTime;
use crate::shard::service::purpose::ApiSubject;

/// The header of requests and answers with the identity of a stream.
pub(crate) const IDENTITY_HEADER: &str = "Nats-Stream-Identity";

/// The member of a sourcing consumer's metadata with the last message that its copier had when it asked.
pub(crate) const COPIED_METADATA: &str = "leat.copied";

/// What becomes of a subject.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SubjectTransform {
    pub(crate) src: String,
    pub(crate) dest: String,
}

/// How a stream of another account is reached.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct External {
    /// What requests to it begin with, instead of `$JS.API`.
    pub(crate) api: String,
    /// Begins the subject that its messages come to.
    pub(crate) deliver: String,
}

/// A consumer of the origin that is there already: a push consumer with the ack policy `flow_control`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct OriginConsumer {
    pub(crate) name: String,
    pub(crate) deliver_subject: String,
}

/// A stream that is copied, as in requests and answers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct StreamSource {
    pub(crate) name: String,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) opt_start_seq: u64,
    #[serde(skip_serializing_if = "WireTime::is_none")]
    pub(crate) opt_start_time: WireTime,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) filter_subject: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) subject_transforms: Vec<SubjectTransform>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) external: Option<External>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) consumer: Option<OriginConsumer>,
}

/// The changes as they are carried out. Those without a destination change nothing.
pub(super) fn mappings<'a>(changes: impl Iterator<Item = &'a SubjectTransform>) -> Mappings {
    let mappings = changes.filter(|change| !change.dest.is_empty()).filter_map(|change| {
        let source = if change.src.is_empty() { ">" } else { &change.src };
        let transform = transform(source, &change.dest, TransformPurpose::Mapping).ok()?;
        let destinations = vec![Destination { transform, weight: 100, cluster: None }];
        // A stored configuration may have a malformed source, which matches nothing.
        is_valid_subscription(source.as_bytes()).then(|| Mapping { source: source.to_owned(), destinations })
    });
    Mappings::new(&mappings.collect::<Vec<_>>(), None)
}

/// Whether a text may stand for the identity of a stream: it goes into the headers of requests and of each copy.
pub(crate) fn is_identity(text: &[u8]) -> bool {
    const BYTES_MAX: usize = 64;
    text.len() <= BYTES_MAX && text.iter().all(u8::is_ascii_graphic)
}

/// The hash that nats-server puts into the names and identities of copies.
pub(crate) fn reference_hash(text: &str) -> String {
    name_hash::<8>(text).into_iter().map(char::from).collect()
}

/// The deliver subjects that several of these streams have.
pub(crate) fn shared_deliver_subjects<'a>(streams: impl Iterator<Item = &'a StreamConfig>) -> HashSet<&'a str> {
    let mut seen = HashSet::new();
    let all = streams.flat_map(|config| config.deliver_subjects().collect::<HashSet<_>>());
    all.filter(|subject| !seen.insert(*subject)).collect()
}

/// How far the copy of a stream is.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct StreamSourceInfo {
    pub(crate) name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) external: Option<External>,
    pub(crate) lag: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) seq: Option<u64>,
    /// Nanoseconds since something came; -1 for never.
    pub(crate) active: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<ApiError>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) filter_subject: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) subject_transforms: Vec<SubjectTransform>,
}

/// The errors about mirrors, and those about sources.
struct Texts {
    name: ApiError,
    both: ApiError,
    overlap: ApiError,
    /// Filters may overlap as long as none contains another.
    admits_crossing: bool,
    consumer: ApiError,
    /// How the error about a malformed filter names the origin.
    filter: &'static str,
    /// Codes of what is wrong with the source and with the destination of a transform, and what they begin with.
    transform: (u16, u16, &'static str),
}

const OF_MIRROR: Texts = Texts {
    name: fixed(10142, 400, "mirrored stream name is invalid"),
    both: fixed(10150, 400, "mirror with multiple subject transforms cannot also have a single subject filter"),
    overlap: fixed(10152, 400, "mirror subject filters can not overlap"),
    admits_crossing: false,
    consumer: fixed(10213, 400, "stream mirror consumer config is invalid"),
    filter: "mirror",
    transform: (10151, 10154, "mirror transform"),
};
const OF_SOURCE: Texts = Texts {
    name: fixed(10141, 400, "sourced stream name is invalid"),
    both: fixed(10144, 400, "source with multiple subject transforms cannot also have a single subject filter"),
    overlap: fixed(10147, 400, "source filters can not overlap"),
    admits_crossing: true,
    consumer: fixed(10215, 400, "stream source consumer config is invalid"),
    filter: "source:",
    transform: (10145, 10146, "source transform"),
};

impl StreamSource {
    /// The subjects that are copied; none for all.
    pub(crate) fn filters(&self) -> Vec<&str> {
        let of_transforms = self.subject_transforms.iter().map(|transform| transform.src.as_str());
        let all = Some(self.filter_subject.as_str()).into_iter().chain(of_transforms);
        all.filter(|filter| !matches!(*filter, "" | ">")).collect()
    }

    /// What becomes of the subjects of the messages.
    pub(crate) fn mappings(&self) -> Mappings {
        mappings(self.subject_transforms.iter())
    }

    /// By which filters messages are copied, and what that makes of them, as copies say it: `>` for all, and for no
    /// change, and form feeds between several.
    pub(crate) fn way(&self) -> (String, String) {
        let or_all = |text: &str| if text.is_empty() { ">".to_owned() } else { text.to_owned() };
        if self.subject_transforms.is_empty() {
            return (or_all(&self.filter_subject), or_all(""));
        }
        let all = |text: fn(&SubjectTransform) -> &str| {
            self.subject_transforms.iter().map(|change| or_all(text(change))).collect::<Vec<_>>().join("\x0c")
        };
        (all(|change| &change.src), all(|change| &change.dest))
    }

    /// Where its configured consumer delivers. Consumers that share a subject cannot be told apart: their names may be
    /// equal, and an import hides them. So an answer to flow control could acknowledge the messages of the other.
    pub(crate) fn deliver_subject(&self) -> Option<&str> {
        self.consumer.as_ref().map(|consumer| &*consumer.deliver_subject)
    }

    /// What requests to its server begin with.
    pub(crate) fn api(&self) -> &str {
        self.external.as_ref().map_or("$JS.API", |external| &external.api)
    }

    /// Its name where others of the same name may be meant too: as nats-server writes it, whose streams may come here.
    pub(crate) fn full_name(&self) -> Cow<'_, str> {
        match &self.external {
            None => Cow::Borrowed(&self.name),
            Some(external) => Cow::Owned(format!("{}:{}", self.name, reference_hash(&external.api))),
        }
    }

    /// The same with its configured consumer.
    pub(crate) fn name_with_consumer(&self) -> String {
        let consumer = self.consumer.as_ref().map(|consumer| format!(":C={}", reference_hash(&consumer.name)));
        format!("{}{}", self.full_name(), consumer.unwrap_or_default())
    }

    /// What tells it from the other sources of a stream, as nats-server writes it.
    pub(crate) fn index_name(&self) -> String {
        let (filters, destinations) = self.way();
        format!("{} {filters} {destinations}", self.name_with_consumer())
    }

    fn check_external(&self, subjects: &[String], steps: &mut usize) -> Result<(), ApiError> {
        let Some(External { api, deliver }) = &self.external else { return Ok(()) };
        if !is_valid_literal(api.as_bytes()) {
            let text = format!("stream external api prefix {api:?} must be a valid subject without wildcards");
            return Err(ApiError::stream_config(text));
        }
        if api == "$JS.API" {
            return Err(fixed(10021, 400, "stream external api prefix $JS.API must not overlap with $JS.API"));
        }
        if ApiSubject::of(format!("{api}.STREAM").as_bytes()) == Some(ApiSubject::Acknowledgement) {
            return Err(ApiError::stream_config(format!(
                "stream external api prefix {api:?} is a subject for acknowledgements"
            )));
        }
        if deliver.is_empty() {
            return Ok(());
        }
        if !is_valid_literal(deliver.as_bytes()) {
            let text = format!("stream external delivery prefix {deliver} must not contain wildcards");
            return Err(ApiError::with(10024, 400, text));
        }
        *steps = steps.checked_sub(subjects.len()).ok_or(TOO_MANY_COMPARISONS)?;
        let delivered = format!("{deliver}.>");
        match subjects.iter().find(|subject| overlaps(subject.as_bytes(), delivered.as_bytes())) {
            None => Ok(()),
            Some(subject) => {
                let text = format!("stream external delivery prefix {deliver} overlaps with stream subject {subject}");
                Err(ApiError::with(10022, 400, text))
            }
        }
    }

    fn check(&self, texts: &Texts, subjects: &[String], steps: &mut usize) -> Result<(), ApiError> {
        if let Some(consumer) = &self.consumer {
            let has_start = self.opt_start_seq != 0 || !self.opt_start_time.is_none();
            let is_good = is_valid_name(&consumer.name) && is_valid_literal(consumer.deliver_subject.as_bytes());
            refuse_if(!is_good || has_start || !self.filter_subject.is_empty(), texts.consumer.clone())?;
        }
        refuse_if(!self.filter_subject.is_empty() && !self.subject_transforms.is_empty(), texts.both.clone())?;
        refuse_if(!is_valid_name(&self.name), texts.name.clone())?;
        self.check_external(subjects, steps)?;
        let (source_code, code, what) = texts.transform;
        for change in &self.subject_transforms {
            if !change.src.is_empty() && !is_valid_subscription(change.src.as_bytes()) {
                return Err(ApiError::with(source_code, 400, format!("{what} source: invalid subject")));
            }
            if !change.dest.is_empty() {
                let source = if change.src.is_empty() { ">" } else { &change.src };
                let made = transform(source, &change.dest, TransformPurpose::Mapping);
                made.map_err(|error| ApiError::with(code, 400, format!("{what}: {error}")))?;
            }
        }
        if !self.filter_subject.is_empty() && !is_valid_subscription(self.filter_subject.as_bytes()) {
            let text = format!("subject filter '{}' for the {} invalid subject", self.filter_subject, texts.filter);
            return Err(ApiError::with(10049, 500, text));
        }
        self.check_overlaps(texts, steps)
    }

    fn check_overlaps(&self, texts: &Texts, steps: &mut usize) -> Result<(), ApiError> {
        let sources =
            self.subject_transforms.iter().map(|change| if change.src.is_empty() { ">" } else { &change.src });
        let filters: Vec<&[u8]> = sources.map(str::as_bytes).collect();
        let mut before = OverlapSet::default();
        for (place, filter) in filters.iter().enumerate() {
            if before.overlaps_within(filter, steps).ok_or(TOO_MANY_COMPARISONS)? {
                for other in &filters[..place] {
                    spend_comparison(steps, filter.len() + other.len())?;
                    if !texts.admits_crossing || is_subset(filter, other) || is_subset(other, filter) {
                        return Err(texts.overlap.clone());
                    }
                }
            }
            before.insert(filter);
        }
        Ok(())
    }
}

impl StreamConfig {
    /// The streams that it copies.
    pub(crate) fn origins(&self) -> impl Iterator<Item = &StreamSource> {
        self.mirror.iter().chain(&self.sources)
    }

    /// Checks what is said about them.
    ///
    /// # Errors
    /// The first rule that is broken.
    pub(in crate::jetstream::api) fn check_origins(&self) -> Result<(), ApiError> {
        let mut steps = COMPARISONS_MAX;
        if let Some(mirror) = &self.mirror {
            refuse_if(self.first_seq > 0, fixed(10143, 400, "stream mirrors can not have first sequence configured"))?;
            refuse_if(!self.subjects.is_empty(), fixed(10034, 400, "stream mirrors can not contain subjects"))?;
            if !self.sources.is_empty() {
                return Err(fixed(10031, 400, "stream mirrors can not also contain other sources"));
            }
            for (is_set, code, what) in [
                (self.allow_msg_counter, 10173, "calculate counters"),
                (self.allow_atomic, 10198, "use atomic publishing"),
                (self.allow_batched, 10209, "use batch publishing"),
                (self.allow_msg_schedules, 10186, "schedule messages"),
            ] {
                if is_set {
                    return Err(ApiError::with(code, 400, format!("stream mirrors can not also {what}")));
                }
            }
            invalid_if(self.subject_delete_marker_ttl > 0, "subject delete markers forbidden on mirrors")?;
            mirror.check(&OF_MIRROR, &self.subjects, &mut steps)?;
        }
        if !self.sources.is_empty() && self.allow_msg_schedules {
            return Err(fixed(10187, 400, "stream source can not also schedule messages"));
        }
        let (mut consumers, mut sources) = (HashSet::new(), HashSet::new());
        for source in &self.sources {
            source.check(&OF_SOURCE, &self.subjects, &mut steps)?;
            if source.consumer.as_ref().is_some_and(|consumer| !consumers.insert((source.full_name(), &consumer.name)))
            {
                return Err(fixed(10216, 400, "duplicate stream source consumer detected"));
            }
            if !sources.insert((source.name_with_consumer(), source.way())) {
                return Err(fixed(10140, 400, "duplicate source configuration detected"));
            }
        }
        Ok(())
    }

    /// Where the configured consumers of its origins deliver.
    pub(crate) fn deliver_subjects(&self) -> impl Iterator<Item = &str> {
        self.origins().filter_map(StreamSource::deliver_subject)
    }

    /// The deliver subjects that several of its origins have.
    pub(crate) fn repeated_deliver_subjects(&self) -> HashSet<&str> {
        let mut seen = HashSet::new();
        self.deliver_subjects().filter(|subject| !seen.insert(*subject)).collect()
    }

    /// Checks the deliver subjects that `old` did not have against the other streams of its account.
    ///
    /// # Errors
    /// One of them has the same.
    pub(crate) fn check_deliver_subjects<'a>(
        &self,
        old: Option<&Self>,
        others: impl Iterator<Item = &'a Self>,
    ) -> Result<(), ApiError> {
        let mut own: HashSet<&str> = self.deliver_subjects().collect();
        for known in old.into_iter().flat_map(Self::deliver_subjects) {
            own.remove(known);
        }
        for other in others.take_while(|_| !own.is_empty()).filter(|other| other.name != self.name) {
            if let Some(subject) = other.deliver_subjects().find(|it| own.contains(it)) {
                let text = format!("deliver subject {subject} is in use by stream {}", other.name);
                return Err(ApiError::stream_config(text));
            }
        }
        Ok(())
    }

    /// Those of the same account.
    fn own_origins(&self) -> impl Iterator<Item = &StreamSource> {
        self.origins().filter(|origin| origin.external.is_none())
    }

    /// Whether messages of this stream would come back to it through the copies of other streams. As for nats-server, a
    /// source that mirrors an earlier one counts as that.
    ///
    /// # Errors
    /// Finding out would take too long.
    pub(crate) fn closes_cycle<'a>(&'a self, others: impl Iterator<Item = &'a Self>) -> Result<bool, ApiError> {
        let own = self.subjects.iter().map(|subject| subject.as_bytes().to_vec());
        let copied = self.own_origins().flat_map(|origin| {
            let filters = origin.filters();
            if filters.is_empty() {
                vec![b">".to_vec()]
            } else {
                filters.iter().map(|of| of.as_bytes().to_vec()).collect()
            }
        });
        let mut copies: HashMap<&str, Vec<(&Self, &StreamSource)>> = HashMap::new();
        let mut mirrored: HashMap<&str, &str> = HashMap::new();
        for copy in std::iter::once(self).chain(others.filter(|other| other.name != self.name)) {
            for origin in copy.own_origins() {
                copies.entry(&origin.name).or_default().push((copy, origin));
                mirrored.extend(copy.mirror.is_some().then_some((&*copy.name, &*origin.name)));
            }
        }
        let mut earlier = HashSet::new();
        for origin in self.own_origins() {
            if mirrored.get(&*origin.name).is_some_and(|name| earlier.contains(name)) {
                return Ok(true);
            }
            earlier.insert(&*origin.name);
        }
        // Subjects of messages, and the stream that has them.
        let mut found: Vec<(Vec<u8>, &Self)> = own.chain(copied).map(|subject| (subject, self)).collect();
        let mut known: HashSet<(Vec<u8>, &str)> = HashSet::new();
        let (mut next, mut steps) = (0, COMPARISONS_MAX);
        while let Some((subject, holder)) = found.get(next).cloned() {
            next += 1;
            for &(copy, origin) in copies.get(holder.name.as_str()).into_iter().flatten() {
                let filters = origin.filters();
                let filters = if filters.is_empty() { vec![">"] } else { filters };
                let unfiltered = origin.subject_transforms.len().saturating_sub(filters.len());
                steps = steps.checked_sub(unfiltered).ok_or(TOO_MANY_COMPARISONS)?;
                // This bounds memory too: each intersection is kept.
                filters.iter().try_for_each(|filter| spend_comparison(&mut steps, filter.len() + subject.len()))?;
                let met = filters.iter().filter_map(|filter| intersection(filter.as_bytes(), &subject));
                let changes = origin.subject_transforms.iter().any(|transform| !transform.dest.is_empty());
                for met in met.map(|met| if changes { b">".to_vec() } else { met }) {
                    if copy.name == self.name {
                        return Ok(true);
                    }
                    if known.insert((met.clone(), &copy.name)) {
                        found.push((met, copy));
                    }
                }
            }
        }
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(text: &str) -> StreamConfig {
        serde_json::from_str(text).unwrap()
    }

    #[test]
    fn what_is_wrong_is_named() {
        let cases = [
            (r#"{"name":"M","mirror":{"name":"A"},"first_seq":2}"#, 10143),
            (r#"{"name":"M","mirror":{"name":"A"},"subjects":["a"]}"#, 10034),
            (r#"{"name":"M","mirror":{"name":"A"},"sources":[{"name":"B"}]}"#, 10031),
            (r#"{"name":"M","mirror":{"name":"A.B"}}"#, 10142),
            (r#"{"name":"M","sources":[{"name":""}]}"#, 10141),
            (r#"{"name":"M","sources":[{"name":"A"},{"name":"A"}]}"#, 10140),
            (r#"{"name":"M","sources":[{"name":"A","filter_subject":"a","subject_transforms":[{"src":"a"}]}]}"#, 10144),
            (r#"{"name":"M","sources":[{"name":"A","subject_transforms":[{"src":"a..b"}]}]}"#, 10145),
            (r#"{"name":"M","sources":[{"name":"A","subject_transforms":[{"src":"a","dest":"b.$1"}]}]}"#, 10146),
            (r#"{"name":"M","mirror":{"name":"A","external":{"api":"a.*"}}}"#, 10052),
            (r#"{"name":"M","mirror":{"name":"A","external":{"api":"$JS.API"}}}"#, 10021),
            (r#"{"name":"M","mirror":{"name":"A","external":{"api":"a","deliver":"b.*"}}}"#, 10024),
            (r#"{"name":"M","subjects":["b.x"],"sources":[{"name":"A","external":{"api":"a","deliver":"b"}}]}"#, 10022),
            (r#"{"name":"M","mirror":{"name":"A","subject_transforms":[{"src":"a.*"},{"src":"a.b"}]}}"#, 10152),
            (r#"{"name":"M","mirror":{"name":"A","subject_transforms":[{"src":"a.*"},{"src":"*.b"}]}}"#, 10152),
            (r#"{"name":"M","sources":[{"name":"A","subject_transforms":[{"src":"a"},{"src":">"}]}]}"#, 10147),
            (r#"{"name":"M","sources":[{"name":"A","subject_transforms":[{"src":"a"},{"src":"a"}]}]}"#, 10147),
            (r#"{"name":"M","sources":[{"name":"A"},{"name":"A","filter_subject":">"}]}"#, 10140),
            (r#"{"name":"M","mirror":{"name":"A","consumer":{"name":"c"}}}"#, 10213),
            (r#"{"name":"M","mirror":{"name":"A","consumer":{"name":"c","deliver_subject":"d.*"}}}"#, 10213),
            (r#"{"name":"M","sources":[{"name":"A","consumer":{"name":"c.d","deliver_subject":"d"}}]}"#, 10215),
            (
                r#"{"name":"M","sources":[{"name":"A","opt_start_seq":1,"consumer":{"name":"c","deliver_subject":"d"}}]}"#,
                10215,
            ),
            (
                r#"{"name":"M","sources":[{"name":"A","consumer":{"name":"c","deliver_subject":"d"}},
                    {"name":"A","subject_transforms":[{"src":"a"}],"consumer":{"name":"c","deliver_subject":"e"}}]}"#,
                10216,
            ),
        ];
        for (text, code) in cases {
            assert_eq!(config(text).check_origins().unwrap_err().err_code, code, "{text}");
        }
        assert_eq!(config(r#"{"name":"M","sources":[{"name":"A"},{"name":"B"}]}"#).check_origins(), Ok(()));
        let crossing = r#"{"name":"M","sources":[{"name":"A","subject_transforms":[{"src":"a.*"},{"src":"*.b"}]}]}"#;
        assert_eq!(config(crossing).check_origins(), Ok(()));
    }

    #[test]
    fn streams_of_other_accounts_have_the_names_of_the_reference() {
        let source = StreamSource {
            name: "TEST".to_owned(),
            external: Some(External { api: "RI.JS.API".to_owned(), ..External::default() }),
            ..StreamSource::default()
        };
        assert_eq!(source.full_name(), "TEST:dpDEksoe");
    }

    #[test]
    fn cycles_are_seen_where_subjects_meet() {
        let a = config(r#"{"name":"A","subjects":["a.>"],"sources":[{"name":"B","filter_subject":"b.>"}]}"#);
        let b = config(r#"{"name":"B","subjects":["b.>"],"sources":[{"name":"A","filter_subject":"a.>"}]}"#);
        let all = config(r#"{"name":"B","subjects":["b.>"],"sources":[{"name":"A"}]}"#);
        assert!(!a.closes_cycle([&b].into_iter()).unwrap(), "what goes there does not come back");
        assert!(a.closes_cycle([&all].into_iter()).unwrap());
        assert!(config(r#"{"name":"A","sources":[{"name":"A"}]}"#).closes_cycle(std::iter::empty()).unwrap());
        let mirror = config(r#"{"name":"M","mirror":{"name":"A"}}"#);
        assert!(!mirror.closes_cycle([&a, &b].into_iter()).unwrap());
        let both = config(r#"{"name":"S","sources":[{"name":"A"},{"name":"M"}]}"#);
        assert!(both.closes_cycle([&a, &mirror].into_iter()).unwrap());
    }
}
