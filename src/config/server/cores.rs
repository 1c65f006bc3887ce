//! The `leat` block: what the reference server does not have.

use std::path::PathBuf;

use crate::config::grammar::Value;
use crate::config::keys::{Key, compare, read, rows, switch};
use crate::config::queues::Policies;
use crate::config::rates::Rates;
use crate::config::{IoMethod, Options, backup, values};

pub(crate) const KEYS: &[Key<Options>] = &[
    Key::<Options>::other(
        &["also_listen"],
        "array of ports or \"host:port\"",
        "[ \"10.0.0.1:4222\", \"[fd00::1]:4222\" ]",
        "More addresses to listen on for clients",
        |options, item, _| {
            options.also_listen = read::addresses(item.node)?;
            Ok(())
        },
    )
    .compared(compare!(also_listen))
    .example(),
    Key::<Options>::other(
        &["cores"],
        "number or list",
        "\"0-7\"",
        "Processors to run a shard on, such as \"0-7\" or \"0,2,4-5\"; all within the CPU quota if absent",
        |options, item, _| match &item.node.value {
            Value::Integer(cpu) => set_cores(options, &cpu.to_string()),
            _ => set_cores(options, read::text(item.node)?),
        },
    )
    .compared(compare!(cores, |options| values::format_processors(&options.cores)))
    .flag(&[], "list")
    .example()
    .flag_set_by(set_cores),
    Key::<Options>::text(
        &["io"],
        "auto",
        "How shards do I/O: uring, epoll, or auto for io_uring where it is allowed and else epoll",
        |options, text| {
            options.io = values::io_method(text)?;
            options.io_is_given = options.io.is_some();
            Ok(())
        },
    )
    .compared(compare!(io, |options| options.io.map_or("auto", IoMethod::name).to_owned()))
    .flag(&[], "method"),
    number!(&["spin_us"], "0", "Microseconds an idle core polls before it sleeps", spin_us, u64_value)
        .flag(&[], "number"),
    number!(
        &["ring_depth"],
        "512",
        "Entries of each io_uring (not of the queues between cores)",
        ring_depth,
        read::count
    )
    .flag(&[], "number"),
    number!(&["io_memory"], "64KB", "Memory registered with each io_uring", io_memory, read::count).flag(&[], "size"),
    number!(&["segment_size"], "64MB", "Largest log segment", segment_size, read::count).flag(&[], "size"),
    Key::<Options>::other(
        &["data_dirs"],
        "string or array of strings",
        "[ \"/mnt/a/leat\", \"/mnt/b/leat\" ]",
        "Directories, one for each disk, over which the logs of the cores are dealt; that of the store if absent",
        |options, item, _| set_data_dirs(options, read::texts(item.node)?.iter().map(String::as_str)),
    )
    .compared(compare!(data_dirs, |options| format!("{:?}", options.data_dirs)))
    .flag(&[], "list")
    .example()
    .flag_set_by(|options, text| set_data_dirs(options, text.split(','))),
    number!(
        &["memory_limit"],
        "4GB",
        "Memory of the process; 3/4 of the machine or the container if absent",
        memory_limit,
        given
    )
    .flag(&[], "size")
    .example(),
    number!(
        &["cache_size"],
        "64MB",
        "Most that each log caches; what memory_limit leaves if absent",
        cache_size,
        given
    )
    .flag(&[], "size")
    .example(),
    number!(
        &["commit_delay_us"],
        "0",
        "Microseconds a commit waits for more messages to share its flush",
        commit_delay_us,
        u64_value
    )
    .flag(&[], "number"),
    Key::<Options>::other(
        &["rates"],
        "array of maps",
        "[ { account: \"*\", messages: 10000, bytes: 10MB } ]",
        "What accounts and users may publish in a second; see `leat manual tenants`",
        |options, item, reader| Rates::read(item, reader).map(|rates| options.tenants.rates = rates),
    )
    .compared(compare!(tenants.rates, |_| String::new()))
    .live()
    .example(),
    Key::<Options>::other(
        &["policies"],
        "array of maps",
        "[ { stream: ORDERS, consumer: \"*\", order_by: subject } ]",
        "Order per key, dead letters and tiering, by the names of streams and consumers; see `leat manual queues`",
        |options, item, reader| Policies::read(item, reader).map(|policies| options.tenants.policies = policies),
    )
    .compared(compare!(tenants.policies, |_| String::new()))
    .live()
    .example(),
    switch!(
        &["prefer_local_queue_members"],
        "false",
        "Give a message for a queue group to a member on this server, if there is one",
        prefers_local_members
    )
    .live(),
    Key::<Options>::block(
        &["backup"],
        "Continuous backup of all streams and channels; see `leat manual backup`",
        |options, item, map, reader| options.recovery.backup = backup::read(item, map, reader, backup::BACKUP_INTERVAL),
        || rows(backup::KEYS),
    )
    .compared(compare!(recovery.backup, |_| String::new()))
    .live()
    .example(),
    Key::<Options>::block(
        &["tiering"],
        "The archive for the old messages that policies name; see `leat manual tiering`",
        |options, item, map, reader| {
            options.recovery.tiering = backup::read(item, map, reader, backup::TIERING_INTERVAL)
        },
        || rows(backup::KEYS),
    )
    .compared(compare!(recovery.tiering, |_| String::new()))
    .live()
    .example(),
    switch!(
        &["drop_set_aside"],
        "false",
        "At the start, delete the copies of streams that were set aside",
        recovery.drops_set_aside
    )
    .switch(&[]),
    switch!(
        &["accept_loss"],
        "false",
        "At the start, accept the loss of the files that the store lacks, so that it is healthy",
        recovery.accepts_loss
    )
    .switch(&[]),
    number!(
        &["ring_slots"],
        "256",
        "Batches that a queue between two cores holds, a power of two",
        ring_slots,
        read::count
    )
    .flag(&[], "number"),
    number!(&["ring_bytes"], "1MB", "Bytes that a queue between two cores holds", ring_bytes, read::count)
        .flag(&[], "size"),
];

fn set_cores(options: &mut Options, text: &str) -> Result<(), String> {
    (options.cores, options.cores_are_given) = (values::processors(text)?, true);
    Ok(())
}

fn set_data_dirs<'a>(options: &mut Options, paths: impl Iterator<Item = &'a str>) -> Result<(), String> {
    options.data_dirs = paths.map(PathBuf::from).collect();
    if options.data_dirs.iter().any(|path| path.as_os_str().is_empty()) {
        return Err("data_dirs has an empty path".to_owned());
    }
    // Each gets a log.
    if options.data_dirs.len() > values::SHARDS_MAX {
        return Err(format!("data_dirs names more than {} directories", values::SHARDS_MAX));
    }
    Ok(())
}

fn given(number: i64) -> Result<Option<usize>, String> {
    read::count(number).map(Some)
}

fn u64_value(number: i64) -> Result<u64, String> {
    u64::try_from(number).map_err(|_| format!("{number} is negative"))
}
