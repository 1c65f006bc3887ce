//! Streams, and connections to other servers.

use crate::config::keys::{Comparison, Key, compare, flag, read, rows};
use crate::config::listeners::mqtt::{self, MqttOptions};
use crate::config::{Options, cluster, gateway, jetstream, leafnodes, streaming};

pub(crate) const KEYS: &[Key<Options>] = &[
    Key::<Options>::other(
        &["jetstream"],
        "boolean, enabled, or map",
        "false",
        "Serve JetStream: streams, consumers, key-value and object stores",
        jetstream::server,
    )
    .entries(|| rows(jetstream::KEYS))
    .live()
    .switch(&["-js"])
    .flag_set_by(|options, text| flag::switch(&mut options.jetstream, text)),
    path!(
        &["store_dir", "storedir"],
        "\"\"",
        "Directory of JetStream's store; leat-jetstream if nothing names one",
        store_dir
    )
    .flag(&["-sd"], "dir"),
    Key::<Options>::other(
        &["default_js_domain"],
        "map of strings",
        "{}",
        "By account, the JetStream domain of clients that name none",
        |options, item, _| {
            read::map_of_texts(item.node).map(|map| options.default_js_domains = map.into_iter().collect())
        },
    )
    .compared(compare!(default_js_domains, |options| format!("{:?}", options.default_js_domains))),
    Key::<Options>::block(
        &["cluster"],
        "Routes to the other servers of a cluster",
        |options, _, map, reader| reader.keys(map, cluster::KEYS, options.cluster.get_or_insert_default()),
        || rows(cluster::KEYS),
    )
    .compared(compare!(cluster, |_| String::new()))
    .live()
    .flag(&[], "url")
    .flag_set_by(|options, text| cluster::listen(options.cluster.get_or_insert_default(), text)),
    Key::<Options>::block(
        &["gateway"],
        "Connections to other clusters",
        |options, item, map, reader| options.gateway = gateway::options(item, map, reader),
        || rows(gateway::KEYS),
    )
    .compared(compare!(gateway, |_| String::new()))
    .live(),
    Key::<Options>::block(
        &["leafnodes", "leaf"],
        "Servers that join accounts of this one, or that this one joins",
        |options, _, map, reader| reader.keys(map, leafnodes::KEYS, &mut options.leafnodes),
        || rows(leafnodes::KEYS),
    )
    .compared(compare!(leafnodes, |_| String::new()))
    .live(),
    Key::<Options>::block(
        streaming::BLOCK,
        "Serve NATS Streaming, as any other setting of it does",
        |options, _, map, reader| reader.keys(map, streaming::GENERAL, options.streaming.get_or_insert_default()),
        || rows(streaming::GENERAL),
    )
    .switch(&[])
    .flag_set_by(|options, text| flag::switch(&mut options.streaming, text)),
    Key::<Options>::block(
        &["mqtt"],
        "A listener for MQTT",
        |options, _, map, reader| reader.keys(map, mqtt::KEYS, options.mqtt.get_or_insert_default()),
        || rows(mqtt::KEYS),
    )
    .compared(Comparison {
        differ: |old, new| {
            old.mqtt.as_ref().map(MqttOptions::fixed_part) != new.mqtt.as_ref().map(MqttOptions::fixed_part)
        },
        show: |options| format!("{:?}", options.mqtt.as_ref().map(MqttOptions::fixed_part)),
    })
    .field("MQTT"),
];
