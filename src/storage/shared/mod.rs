//! What JetStream and NATS Streaming share: the logs of a shard ([`SharedLog`]), the rule that says in which log a
//! stream or channel is at home ([`Places`]), and what each must know of the other's use of a channel.

mod aside;
mod channels;
mod loads;
mod log;
mod namesakes;
mod pins;
mod places;
mod quiet;
mod strays;

pub(crate) use aside::{delete_set_aside, describe_superseded};
pub(crate) use channels::{ChannelChange, is_jetstream_consumer};
pub(crate) use log::SharedLog;
pub(crate) use namesakes::{Namesake, pass_over_namesakes};
pub(crate) use places::{PlaceKey, Places};
pub(crate) use quiet::Quiet;
pub(crate) use strays::set_strays_aside;
