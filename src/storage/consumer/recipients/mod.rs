//! Who is served: members with credit, and pull requests.

pub(crate) mod members;
pub(crate) mod pace;
pub(crate) mod requests;
