//! Sets of jobs: the whole performance table, what a report adds to it, and the short one that `--embedded` runs
//! without a mode.

use std::time::Duration;

use crate::args::{Mode, Options};
use crate::cluster::SERVERS;
use crate::js::args::{Destinations, Storage, StreamOptions, Work};
use crate::modes::{Job, describe};

/// Length of a row's window unless told otherwise.
const ROW_TIME: Duration = Duration::from_secs(2);

/// Messages per second of the open loops that a report adds to those of the table.
const FURTHER_RATES: [u64; 4] = [10_000, 500_000, 1_000_000, 2_000_000];

/// Subjects of the rows in which each message has another one than the message before.
const CHANGING_SUBJECTS: usize = 1000;

/// Most that a stream of a report holds in files.
const FILE_BYTES_MAX: u64 = 2 << 30;

/// Most that it holds in memory.
const MEMORY_BYTES_MAX: u64 = 512 << 20;

/// What a server is taken to store with each payload: subject, id, record header and index.
const OVERHEAD_BYTES: u64 = 128;

/// Large messages without an acknowledgement, in bytes.
const UNDER_WAY_BYTES: usize = 16 << 20;

/// Messages to fetch or to read for each second of `--duration`, since these rows end with the last message.
const STORED_PER_SECOND: f64 = 500_000.0;

fn job(options: &Options, size: usize, rate: Option<u64>, mode: Mode) -> Job {
    let mut options = options.clone();
    options.size = size;
    options.rate = rate;
    options.count = None;
    options.duration = Some(options.duration.unwrap_or(ROW_TIME));
    Job { label: describe(&mode, &options), mode, options }
}

fn with_changing_subjects(mut job: Job) -> Job {
    job.options.subjects = CHANGING_SUBJECTS;
    job.label += &format!(", {CHANGING_SUBJECTS} subjects");
    job
}

fn request(parallel: usize) -> Mode {
    Mode::Request { parallel, connections: None, responders: 1, inbox_per_request: false }
}

/// The whole table.
pub(crate) fn full(options: &Options, only: Option<&str>) -> Vec<Job> {
    let mut jobs = Vec::new();
    for size in [16, 128, 64 << 10] {
        jobs.push(job(options, size, None, Mode::Pub { publishers: 1 }));
    }
    for size in [16, 128, 1024] {
        jobs.push(job(options, size, None, Mode::Pubsub { pairs: 1 }));
    }
    for subs in [10, 100, 1000] {
        jobs.push(job(options, 128, None, Mode::Fanout { subs }));
    }
    jobs.push(job(options, 128, None, Mode::Pubsub { pairs: 10 }));
    jobs.push(job(options, 128, None, Mode::Queue { members: 10, publishers: 1 }));
    jobs.push(job(
        options,
        128,
        None,
        Mode::Subs { subscriptions: 100_000, matches: 3, connections: 10, published_subjects: 1000 },
    ));
    jobs.push(job(options, 128, None, request(50)));
    jobs.push(job(options, 128, None, request(1)));
    for rate in [50_000, 200_000] {
        jobs.push(job(options, 128, Some(rate), Mode::Pubsub { pairs: 1 }));
    }
    jobs.retain(|job| only.is_none_or(|text| job.label.contains(text)));
    jobs
}

/// The core rows of a report: the whole table, changing subjects, and enough open loops for a curve of latency against
/// load.
pub(crate) fn core(options: &Options) -> Vec<Job> {
    let mut jobs = full(options, None);
    let last_pair =
        jobs.iter().rposition(|job| matches!(job.mode, Mode::Pubsub { pairs: 1 }) && job.options.rate.is_none());
    let changing = with_changing_subjects(job(options, 128, None, Mode::Pubsub { pairs: 1 }));
    jobs.insert(last_pair.expect("the table has rows of one pair") + 1, changing);
    jobs.extend(FURTHER_RATES.map(|rate| job(options, 128, Some(rate), Mode::Pubsub { pairs: 1 })));
    jobs.sort_by_key(|job| job.options.rate);
    jobs
}

/// The JetStream rows of a report.
pub(crate) fn jetstream(options: &Options) -> Vec<Job> {
    let publish = |ids| Work::Pub { clients: 1, sync: false, ids, to: Destinations::default() };
    let large = |size| stream_job(options, size, Some(UNDER_WAY_BYTES / size), Storage::File, publish(false));
    vec![
        stream_job(options, 128, Some(4096), Storage::File, publish(false)),
        stream_job(options, 128, Some(256), Storage::File, publish(true)),
        with_changing_subjects(stream_job(options, 128, Some(256), Storage::File, publish(true))),
        stream_job(options, 128, Some(256), Storage::Memory, publish(false)),
        large(128 << 10),
        large(1 << 20),
        stream_job(options, 128, None, Storage::File, Work::Fetch { clients: 1, messages: 500 }),
        stream_job(options, 128, None, Storage::File, Work::Read),
    ]
}

/// The rows of a report with a replica on each server of a [`crate::cluster::Cluster`]. Their client, of its first
/// server, is at a follower, as two of three clients are.
pub(crate) fn replicated(options: &Options) -> Vec<Job> {
    let replicated = |window| {
        let work = Work::Pub { clients: 1, sync: false, ids: false, to: Destinations::default() };
        let single = stream_job(options, 128, Some(window), Storage::File, work.clone());
        let stream = StreamOptions { storage: Storage::File, replicas: SERVERS as u8, leader: Some("1".to_owned()) };
        // All replicas are on one disk.
        let count_max = single.options.count_max.map(|count| count / SERVERS as u64);
        Job::from_command_line(&Mode::Js { stream, work }, &Options { count_max, pin: None, ..single.options })
    };
    [4096, 256].map(replicated).into()
}

fn stream_job(options: &Options, size: usize, window: Option<usize>, storage: Storage, work: Work) -> Job {
    let is_publish = matches!(work, Work::Pub { .. });
    // A stream that a killed run leaves behind must not store the messages of the next run's core rows.
    let subject = format!("{}-stored", options.subject);
    let options = Options { subject, window, threads: 1, headers: 0, ..options.clone() };
    let stream = StreamOptions { storage, replicas: 1, leader: None };
    let mut job = job(&options, size, None, Mode::Js { stream, work });
    let bytes_max = if storage == Storage::Memory { MEMORY_BYTES_MAX } else { FILE_BYTES_MAX };
    let count_max = bytes_max / (size as u64 + OVERHEAD_BYTES);
    if is_publish {
        job.options.count_max = Some(count_max);
    } else {
        let count = (job.options.window_time().as_secs_f64() * STORED_PER_SECOND) as u64;
        job.options.count = Some(count.clamp(1, count_max));
    }
    job
}

/// Numbers for a first impression.
pub(crate) fn short(options: &Options) -> Vec<Job> {
    let mut jobs = Vec::new();
    for size in [16, 128] {
        jobs.push(job(options, size, None, Mode::Pub { publishers: 1 }));
    }
    for size in [16, 128, 1024] {
        jobs.push(job(options, size, None, Mode::Pubsub { pairs: 1 }));
    }
    for subs in [10, 100] {
        jobs.push(job(options, 128, None, Mode::Fanout { subs }));
    }
    jobs.push(job(options, 128, None, Mode::Queue { members: 10, publishers: 1 }));
    jobs.push(job(options, 128, None, request(1)));
    jobs.push(job(options, 128, None, request(50)));
    jobs.push(job(options, 128, Some(50_000), Mode::Pubsub { pairs: 1 }));
    jobs
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::Cli;

    #[test]
    fn streams_of_a_report_are_bounded_however_long_it_runs() {
        let options = Cli::parse_from(["leat-bench", "-d", "1h", "--window", "1G"]).options;
        for Job { label, options, .. } in jetstream(&options).into_iter().chain(replicated(&options)) {
            let count = options.count.or(options.count_max).expect("a bound");
            assert!(count * options.size as u64 <= 2 << 30, "{label}");
            assert!(options.window.unwrap_or(0) * options.size <= 16 << 20, "{label}");
        }
    }
}
