//! What client libraries rely on, with the libraries themselves.

mod access;
mod async_client;
mod cases;
mod jetstream;
mod jetstream_copies;
mod jetstream_features;
mod jetstream_requests;
mod jetstream_snapshots;
mod node;
mod python;
mod rust;
mod rust_limits;
