//! Limits of connections, and how long things may take.

use super::{or_zero, protocol_size, u32_value};
use crate::config::grammar::Value;
use crate::config::keys::{Key, compare, read, switch};
use crate::config::values::duration;
use crate::config::{Options, links};

pub(crate) const KEYS: &[Key<Options>] = &[
    number!(&["max_payload"], "1MB", "Largest message, headers included", max_payload, protocol_size)
        .live()
        .flag(&[], "size"),
    number!(&["max_pending"], "64MB", "Bytes queued towards a client before it is cut off", max_pending, read::count)
        .field("MaxPending")
        .flag(&[], "size"),
    number!(&["max_connections", "max_conn"], "65536", "Client connections; 0 refuses all", max_connections, or_zero)
        .live()
        .flag(&[], "number"),
    number!(
        limit,
        &["max_subscriptions", "max_subs"],
        "0",
        "Subscriptions of one connection; 0 means unlimited",
        max_subscriptions,
        or_zero
    )
    .field("MaxSubs")
    .flag(&[], "number"),
    Key::<Options>::integer(
        &["max_sub_tokens", "max_subscription_tokens"],
        "255",
        "Tokens of a subject that is subscribed to",
        |options, number| {
            options.max_sub_tokens = match number {
                1..=255 => u8::try_from(number).ok(),
                ..1 => return Err("the value can not be negative or zero".to_owned()),
                _ => return Err("the value is too big".to_owned()),
            };
            Ok(())
        },
    )
    .compared(compare!(max_sub_tokens, |options| options.max_sub_tokens.unwrap_or(0).to_string()))
    .field("MaxSubTokens")
    .example(),
    number!(&["max_control_line"], "4KB", "Longest protocol line after its verb", max_control_line, protocol_size)
        .live()
        .flag(&[], "size"),
    number!(&["max_closed_clients"], "10000", "Records kept of closed connections", max_closed_clients, read::count)
        .field("MaxClosedClients")
        .flag(&[], "number"),
    time!(&["ping_interval"], "\"2m\"", "Time between pings of a quiet client", ping_interval)
        .live()
        .flag(&[], "duration"),
    number!(&["ping_max"], "2", "Unanswered pings before a client is stale", ping_max, u32_value)
        .live()
        .flag(&[], "number"),
    time!(&["write_deadline"], "\"10s\"", "How long one write to a client may take", write_deadline)
        .live()
        .flag(&[], "duration"),
    Key::<Options>::text(&["write_timeout"], "default", "After write_deadline: close, or retry", |options, text| {
        links::retries_writes(text).map(|retries| options.retries_writes = retries)
    })
    .compared(compare!(retries_writes, |it| it.retries_writes.map_or("default", links::write_policy).to_owned()))
    .live(),
    switch!(
        &["no_fast_producer_stall"],
        "false",
        "Drop messages for slow consumers instead of slowing producers down",
        no_fast_producer_stall
    )
    .live()
    .switch(&[]),
    Key::<Options>::other(
        &["lame_duck_duration"],
        "duration",
        "\"2m\"",
        "How long lame duck mode takes to close all clients, at least 30s",
        |options, item, _| {
            options.lame_duck_duration = read::duration_text(read::text(item.node)?)?;
            Options::check_lame_duck_duration(options.lame_duck_duration)
        },
    )
    .compared(compare!(lame_duck_duration))
    .field("LameDuckDuration")
    .flag(&[], "duration")
    .flag_set_by(|options, text| {
        options.lame_duck_duration = duration::parse(text)?;
        Ok(())
    }),
    time!(
        &["lame_duck_grace_period"],
        "\"10s\"",
        "How long lame duck mode waits before the first close",
        lame_duck_grace_period
    )
    .field("LameDuckGracePeriod")
    .flag(&[], "duration"),
    switch!(&["disable_sublist_cache", "no_sublist_cache"], "false", "Do not remember routes", no_sublist_cache)
        .field("NoSublistCache")
        .without_effect(),
    switch!(&["no_header_support"], "false", "Do not offer headers to clients", no_header_support)
        .field("NoHeaderSupport"),
    Key::<Options>::other(
        &["feature_flags"],
        "map of booleans",
        "{}",
        "Early behaviour: `js_ack_fc_v2` puts domain and account into the subjects of acknowledgements",
        |options, item, _| match &item.node.value {
            Value::Map(map) => map.entries().try_for_each(|(flag, entry)| {
                read::boolean(&entry.node).map(|is_on| options.feature_flags.extend(is_on.then(|| flag.to_string())))
            }),
            other => Err(format!("expected feature_flags to be a map, got {}", other.kind())),
        },
    )
    .compared(compare!(feature_flags))
    .live(),
];
