//! JetStream as its clients see it: requests, and what comes back.

mod answers;
mod audit;
mod bad_input;
mod cases;
mod chosen_subjects;
mod differential;
mod listeners;
mod restarts;
#[path = "../support/mod.rs"]
mod support;
