//! Who may connect, and what they may do.
//!
//! Decides from values; the shards ask and act. An [`AccessTable`] judges a CONNECT (`judge`) and the clients that are
//! there when it takes over (`review`), [`rights`] single subjects, and [`verify`] does what takes too long for a
//! shard. Users that an operator's accounts vouch for are judged by their tokens (`user_token`), and those by the
//! accounts that are trusted (`trust`).
//!
//! An account is a subject space: the shards have an index for each. A CONNECT is judged by the
//! [`crate::auth::AccessTable`], which is made of the configuration, shared by all shards and replaced by a reload.
//! Password hashes and signatures cost too much for a shard and go to threads of their own
//! ([`crate::io::net::logins`]); the connection is not read until the verdict is back. A verdict of a table that has
//! been replaced meanwhile does not count. What a user may publish and subscribe to is decided by
//! [`crate::auth::rights::permissions`], whose verdicts a connection remembers.
//!
//! Where operators vouch for accounts, these come from signed tokens ([`crate::wire::jwt`]) instead of the file, and
//! become the same values; a user is what its token says, in an account that knows who has signed it. When a token
//! begins or ceases to be in force, or the [resolver](crate::resolver) has found or been sent one, the control thread
//! makes a new access table, as for a reload.
//!
//! A login may have to wait for others, without holding up a thread: for the resolver to find its account
//! ([`accounts::wanted`]), or for the service of an auth [`callout`].

pub(crate) mod access_table;
pub(crate) mod accounts;
pub(crate) mod callout;
mod grant;
mod judge;
mod leafnodes;
mod pins;
mod proxies;
mod review;
pub(crate) mod rights;
mod user_info;
mod user_token;
pub(crate) mod verify;

pub use self::rights::permissions::{PermissionsId, Permits, Receives};
pub use self::rights::rules::Looks;
pub(crate) use access_table::AccountHold;
pub use access_table::{AccessTable, AccountNo};
pub(crate) use accounts::map::AccountMap;
pub use grant::{Basis, Grant};
pub use judge::{Client, LoginVerdict};
pub(crate) use proxies::Proxy;
pub use review::Review;
pub(crate) use user_info::UserInfo;
pub use user_token::{TokenUser, UserLimits};
pub use verify::{Check, Decision, Presence, Refusal};
