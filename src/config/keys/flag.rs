//! Settings as flags of the command line, made from the tables of keys.

use crate::config::access::authorization;
use crate::config::keys::{Key, Status};
use crate::config::listeners::tls;
use crate::config::{Options, cluster, server, streaming, values};

/// Names of a setting on the command line.
pub(crate) struct FlagNames {
    /// Names with their dashes.
    pub(crate) names: &'static [&'static str],
    /// The flag is also called `--` and the name of the key.
    pub(crate) has_name_of_key: bool,
    /// Placeholder of the value in help; empty if the flag needs none.
    pub(crate) value: &'static str,
}

/// A setting that can be given on the command line.
pub(crate) struct Flag {
    /// Names with their dashes, in the order of help.
    pub(crate) names: Vec<String>,
    /// Placeholder of the value in help; empty if the flag needs none.
    pub(crate) value: &'static str,
    /// Explanation, with the default.
    pub(crate) help: String,
    /// Sets the option, or why the flag has no effect.
    pub(crate) set: Result<Setter, String>,
}

/// Sets an option from the text of a flag.
pub(crate) type Setter = Box<dyn Fn(&mut Options, &str) -> Result<(), String> + Send + Sync>;

/// Finds what a table of keys sets within the options, and hands it to the setter.
type Scope<T> = fn(&mut Options, &mut dyn FnMut(&mut T) -> Result<(), String>) -> Result<(), String>;

/// Title of the section of settings for logs.
pub(crate) const LOGGING: &str = "Logging";

/// Title of the section of general settings of NATS Streaming.
pub(crate) const STREAMING: &str = "NATS Streaming";

/// Title of the section of settings for the store of NATS Streaming.
pub(crate) const STREAMING_STORE: &str = "Store of NATS Streaming";

/// All settings that can be given as flags, in sections.
///
/// Flags take effect in this order: `--tls` and `--clustered` before the settings of their blocks, which they may
/// begin, and `--streaming` behind all settings of its block, which it may end.
pub(crate) fn sections() -> Vec<(&'static str, Vec<Flag>)> {
    let of_server = |keys| flags(keys, "", |options, set| set(options));
    let of_streaming =
        |keys, prefix| flags(keys, prefix, |options, set| set(options.streaming.get_or_insert_default()));
    let mut access = of_server(server::access::KEYS);
    access.extend(flags(authorization::KEYS, "", authorization::set_by_flag));
    access.extend(flags(tls::KEYS, "", tls::set_by_flag));
    let mut service = of_streaming(streaming::GENERAL, "");
    service.extend(of_streaming(streaming::limits::KEYS, ""));
    service.extend(of_streaming(streaming::TLS, "tls_"));
    let mut store = of_streaming(streaming::file::KEYS, "file_");
    store.extend(flags(streaming::SQL, "sql_", |_, set| set(&mut ())));
    let mut jetstream = of_server(server::features::KEYS);
    let mut take = |name: &str| Vec::from_iter(jetstream.extract_if(.., |flag| flag.names.iter().any(|it| it == name)));
    let (mut routes, switch) = (take("--cluster"), take("--streaming"));
    routes.extend(flags(cluster::KEYS, "", cluster::set_by_flag));
    let mut addresses = of_server(server::addresses::KEYS);
    addresses.extend(flags(crate::config::listeners::mqtt::KEYS, "", |options, set| {
        set(options.mqtt.get_or_insert_default())
    }));
    vec![
        ("Addresses", addresses),
        ("JetStream", jetstream),
        ("Cluster", routes),
        (LOGGING, of_server(server::logging::KEYS)),
        (LOGGING, of_server(server::logging::OWN_KEYS)),
        ("Limits", of_server(server::limits::KEYS)),
        ("Who may connect", access),
        ("Cores", of_server(server::cores::KEYS)),
        (STREAMING, service),
        (STREAMING_STORE, store),
        ("Replication of NATS Streaming", flags(streaming::cluster::KEYS, "cluster_", streaming::set_of_cluster)),
        (STREAMING, switch),
    ]
}

/// The flags of a table. `prefix` stands before names that are those of the keys.
fn flags<T>(keys: &'static [Key<T>], prefix: &str, within: Scope<T>) -> Vec<Flag> {
    keys.iter().filter_map(|key| flag(key, prefix, within)).collect()
}

fn flag<T>(key: &'static Key<T>, prefix: &str, within: Scope<T>) -> Option<Flag> {
    let spelling = key.spelling.as_ref()?;
    let row = &key.description;
    let mut names: Vec<String> = spelling.names.iter().map(|name| (*name).to_owned()).collect();
    if spelling.has_name_of_key {
        names.push(format!("--{prefix}{}", row.names[0]));
    }
    let set: Result<Setter, String> = match row.status {
        Status::Works => Ok(Box::new(move |options, text| within(options, &mut |target| key.set_text(target, text)))),
        Status::NoEffect(reason) => Err(reason.to_owned()),
    };
    let default = row.default.trim_matches('"');
    let has_default = set.is_ok() && !row.is_example && !default.is_empty();
    let help = if has_default { format!("{} (default: {default})", row.help) } else { row.help.to_owned() };
    Some(Flag { names, value: spelling.value, help, set })
}

/// Switches a block of settings on, which leaves one that is there as it is, or off.
pub(crate) fn switch<T: Default>(block: &mut Option<T>, text: &str) -> Result<(), String> {
    if values::boolean(text)? {
        block.get_or_insert_default();
    } else {
        *block = None;
    }
    Ok(())
}
