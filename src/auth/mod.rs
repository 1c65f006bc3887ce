//! Who may connect, and what they may do.
//!
//! Decides from values; the shards ask and act. An [`AccessTable`] judges a CONNECT (`judge`) and the clients that are
//! there when it takes over (`review`), [`rights`] single subjects, and [`verify`] does what takes too long for a
//! shard. Users that an operator's accounts vouch for are judged by their tokens (`user_token`), and those by the
//! accounts that are trusted (`trust`).

pub(crate) mod access_table;
pub(crate) mod accounts;
mod grant;
mod judge;
mod leafnodes;
mod review;
pub(crate) mod rights;
mod user_token;
pub(crate) mod verify;

pub use self::rights::permissions::{PermissionsId, Permits, Receives};
pub use self::rights::rules::Looks;
pub use access_table::{AccessTable, AccountNo};
pub use grant::{Basis, Grant};
pub use judge::{Client, LoginVerdict};
pub use review::Review;
pub use user_token::{TokenUser, UserLimits};
pub use verify::{Check, Presence};
