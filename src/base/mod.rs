//! What every layer is built of. Nothing here knows of connections, options or stored messages.
//!
//! [`subject`] has the grammar of subjects and the subscription index, [`ring`] the queues between two threads, and
//! [`clock`] monotonic time and timestamps. The rest are single files: [`compact`] collections, the [`parts`] of a message
//! in one buffer, the [`scan`] for a byte, the switch that breaks [`rules`] in tests,
//! the [`server_id`] of a replica's server, safe wrappers of system calls ([`sys`]), [`text`] files as editors save them,
//! the [`version`] numbers, and the budget of [`work`].

pub mod clock;
pub(crate) mod cluster_version;
pub(crate) mod compact;
pub(crate) mod parts;
pub mod ring;
pub(crate) mod rules;
pub(crate) mod scan;
pub mod server_id;
pub mod subject;
pub(crate) mod sys;
pub(crate) mod text;
pub(crate) mod version;
pub(crate) mod work;
