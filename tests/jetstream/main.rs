//! JetStream as its clients see it: requests, and what comes back.

mod account_purge;
mod answers;
mod archives;
mod async_streams;
mod audit;
mod backups;
mod bad_input;
mod beyond_limits;
mod cases;
mod chosen_subjects;
mod copiers;
mod corner_cases;
mod costly_requests;
mod differential;
mod earlier_filters;
mod extremes;
mod future_positions;
mod listeners;
mod multi_last;
mod narrow_permissions;
mod overwritten_keys;
mod purges;
mod quotas;
mod racing_consumers;
mod redelivery_times;
mod restarts;
mod retention;
mod rollups;
mod schedules;
mod space;
#[path = "../support/mod.rs"]
mod support;
mod uncommitted;
mod waiting_pulls;
mod worker;
