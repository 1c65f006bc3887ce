//! Bounds for values that come from requests, headers, archives and other streams, beside those of nats-server.
//!
//! They are checked where a value enters, and never on what is read from the store, which may be older than a bound.

use super::errors::{ApiError, fixed};

/// Longest subject, filter or queue group in a configuration. Two of them fit into a protocol line between servers
/// together with the subject of a message.
pub(crate) const SUBJECT_BYTES_MAX: usize = 15 << 10;
/// Most mapping functions in the destination of a transform. Each may repeat the whole subject of a message.
const FUNCTIONS_MAX: usize = 64;
/// Most sources of a stream.
pub(crate) const SOURCES_MAX: usize = 10_000;
/// Highest sequence number that is taken from outside. It is out of reach for a stream that has begun with the highest
/// `first_seq`, 2⁶² − 1, and leaves as much room below the engine's 2⁶³.
pub(crate) const SEQ_MAX: u64 = 3 << 61;

/// Steps that one search for overlaps or cycles may take. With wildcards they grow with the square of the subjects, and
/// the shard serves nobody meanwhile.
pub(crate) const COMPARISONS_MAX: usize = 1_000_000;
pub(crate) const TOO_MANY_COMPARISONS: ApiError =
    fixed(10052, 500, "too many subjects and filters to compare, maximum allowed is 1000000 comparisons");

/// Takes the steps for comparing so many bytes of subjects. A long comparison counts as several.
///
/// # Errors
/// The steps have run out.
pub(crate) fn spend_comparison(steps: &mut usize, bytes: usize) -> Result<(), ApiError> {
    const STEP_BYTES: usize = 32;
    *steps = steps.checked_sub(1 + bytes / STEP_BYTES).ok_or(TOO_MANY_COMPARISONS)?;
    Ok(())
}

/// Checks by how much a transform may lengthen a subject.
///
/// # Errors
/// A text that names the field.
pub(crate) fn check_destination(field: &str, destination: &str) -> Result<(), String> {
    let functions = destination.split('.').filter(|token| token.starts_with("{{") || token.starts_with('$'));
    if functions.count() > FUNCTIONS_MAX {
        return Err(format!("{field} has too many mapping functions, maximum allowed is {FUNCTIONS_MAX}"));
    }
    Ok(())
}

/// Checks the lengths of subjects, each given with the name of its field.
///
/// # Errors
/// A text that names the first field that is too long.
pub(crate) fn check_subjects<'a>(fields: impl IntoIterator<Item = (&'static str, &'a String)>) -> Result<(), String> {
    match fields.into_iter().find(|(_, subject)| subject.len() > SUBJECT_BYTES_MAX) {
        Some((field, _)) => Err(format!("{field} is too long, maximum allowed is {SUBJECT_BYTES_MAX}")),
        None => Ok(()),
    }
}
