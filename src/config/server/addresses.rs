//! Addresses to listen on, to tell clients, and to watch the server.

use crate::config::keys::{Key, compare, read, switch};
use crate::config::{Options, values};

pub(crate) const KEYS: &[Key<Options>] = &[
    Key::<Options>::other(
        &["listen"],
        "port or \"host:port\"",
        "\"0.0.0.0:4222\"",
        "Address to listen on for clients",
        |options, item, _| {
            let (host, port) = read::address(item.node)?;
            options.port = port;
            if let Some(host) = host {
                options.host = host;
            }
            Ok(())
        },
    ),
    Key::<Options>::any_text(&["host", "net"], "\"0.0.0.0\"", "Host to listen on for clients", |options, text| {
        options.host = text.to_owned()
    })
    .compared(compare!(host))
    .field("Host")
    .flag_named(&["-a", "--addr", "--net"], "host"),
    Key::<Options>::port(&["port"], "4222", "Port to listen on for clients, -1 for a random one", |options, port| {
        options.port = port;
    })
    .compared(compare!(port))
    .field("Port")
    .flag(&["-p"], "port"),
    Key::<Options>::text(&["server_name"], "\"\"", "Name of the server; its id if empty", |options, text| {
        if text.contains(' ') {
            return Err("server name cannot contain spaces".to_owned());
        }
        options.server_name = Some(text.to_owned());
        Ok(())
    })
    .compared(compare!(server_name))
    .field("ServerName")
    .flag(&["-n", "--name"], "name")
    .flag_set_by(|options, text| {
        options.server_name = Some(text.to_owned());
        Ok(())
    }),
    text!(
        &["client_advertise"],
        "\"\"",
        "host[:port] to tell clients instead of the address listened on",
        client_advertise
    )
    .live()
    .flag(&[], "address"),
    Key::<Options>::other(
        &["http"],
        "port or \"host:port\"",
        "\"127.0.0.1:8222\"",
        "Address of the monitoring listener; off if absent",
        |options, item, _| {
            let (host, port) = read::address(item.node)?;
            options.http_port = Some(port);
            options.http_host = host.or(options.http_host.take());
            Ok(())
        },
    )
    .compared(compare!(http_host))
    .field("HTTPHost")
    .example(),
    Key::<Options>::port(&["http_port", "monitor_port"], "8222", "Port of the monitoring listener", |options, port| {
        options.http_port = Some(port)
    })
    .compared(compare!(http_port))
    .field("HTTPPort")
    .flag(&["-m"], "port")
    .example(),
    Key::<Options>::other(
        &["https"],
        "port or \"host:port\"",
        "8443",
        "Address of the monitoring listener with TLS",
        |options, item, _| {
            let (host, port) = read::address(item.node)?;
            options.https_port = Some(port);
            options.http_host = host.or(options.http_host.take());
            Ok(())
        },
    )
    .example(),
    Key::<Options>::port(&["https_port"], "8443", "Port of the monitoring listener with TLS", |options, port| {
        options.https_port = Some(port)
    })
    .compared(compare!(https_port))
    .field("HTTPSPort")
    .flag(&["-ms"], "port")
    .example(),
    text!(&["http_base_path"], "\"/\"", "Path that monitoring endpoints begin with", http_base_path)
        .field("HTTPBasePath")
        .example(),
    path!(&["pid_file", "pidfile"], "\"\"", "File for the process id", pid_file)
        .live()
        .flag_named(&["-P", "--pid"], "file"),
    path!(&["ports_file_dir"], "\"\"", "Directory for a file that lists the ports in use", ports_file_dir)
        .live()
        .flag(&[], "dir"),
    Key::<Options>::other(
        &["server_tags"],
        "string or array of strings",
        "[]",
        "Tags of the server",
        |options, item, _| {
            options.server_tags = values::tags(&read::texts(item.node)?);
            Ok(())
        },
    )
    .compared(compare!(server_tags))
    .live(),
    Key::<Options>::other(&["server_metadata"], "map of strings", "{}", "More about the server", |options, item, _| {
        options.server_metadata = read::map_of_texts(item.node)?;
        Ok(())
    })
    .compared(compare!(server_metadata, |options| format!("{:?}", options.server_metadata)))
    .live(),
    switch!(&["proxy_protocol"], "false", "Connections begin with a PROXY protocol header", proxy_protocol)
        .field("ProxyProtocol"),
    Key::<Options>::port(&["prof_port"], "0", "Port for profiling", |_, _| ())
        .without_effect_because("there is no profiling port in this version")
        .flag_named(&["--profile"], "port"),
    Key::<Options>::integer(&["prof_block_rate"], "0", "Rate of the blocking profile", |_, _| Ok(())).without_effect(),
];
