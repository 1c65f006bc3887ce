//! The continuous backup, restores from it, and tiering. Backups of MQTT's sessions are in `mqtt::backups`.

mod bucket;
mod channels;
mod clocks;
mod cluster;
mod expiry;
mod faults;
mod losses;
mod memories;
mod moves;
mod namesakes;
mod streams;
mod tiering;

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::operation::metrics::Metrics;
use crate::support::cluster::{ELECTION, Snapshot};
use crate::support::config::Config;
use crate::support::fake_clock::FakeClock;
use crate::support::js_api::JsApi;
use crate::support::sandbox::Sandbox;
use crate::support::{Finished, Server, ServerBuilder, TIMEOUT, run, run_within, skip_on_peer, wait_until};

/// Clients without credentials stay in the default account.
pub(crate) const SYSTEM: &str = "accounts { SYS { users: [{user: SYS, password: x}] } }\nsystem_account: SYS\n";

const BRIEFLY: &str = "interval: 100ms, retention: 100ms";

/// The text of a message that [`damage`] spoils.
pub(crate) const DOOMED: &str = "to be damaged";

/// Where a backup goes, and what a command needs to read it.
pub(crate) struct Archive {
    url: String,
    /// More keys of the block.
    keys: String,
    variables: Vec<(&'static str, String)>,
    dir: TempDir,
}

/// A server that writes to an archive.
struct Origin {
    api: JsApi,
    server: Server,
    config: Config,
}

impl Archive {
    pub(crate) fn directory() -> Self {
        skip_on_peer("it has no continuous backup");
        let dir = TempDir::new().expect("a temporary directory");
        Self { url: dir.path().display().to_string(), keys: String::new(), variables: Vec::new(), dir }
    }

    /// For a configuration. Without keys, only the start and [`back_up`] write anything.
    pub(crate) fn block(&self, keys: &str) -> String {
        let keys = if keys.is_empty() { "interval: \"100000h\", retention: \"100000h\"" } else { keys };
        format!("\nleat {{ backup {{ url: {:?}\n{}\n{keys} }} }}\n", self.url, self.keys)
    }

    fn attempt(&self, line: &str, limit: Duration) -> Finished {
        let args = Vec::from_iter(line.split_whitespace().chain([&*self.url]));
        run_within(limit, &args, &Vec::from_iter(self.variables.iter().map(|(name, value)| (*name, &**value))))
    }

    /// Runs a command on it, and returns all that it says.
    #[track_caller]
    pub(crate) fn run(&self, line: &str, code: i32) -> String {
        self.run_within(TIMEOUT, line, code)
    }

    /// One that succeeds after elections, or over a slow link.
    #[track_caller]
    fn run_slow(&self, line: &str) -> String {
        self.run_within(ELECTION, line, 0)
    }

    #[track_caller]
    fn run_within(&self, limit: Duration, line: &str, code: i32) -> String {
        let Finished { code: ended, stdout, stderr } = self.attempt(line, limit);
        assert_eq!(ended, Some(code), "{line}: {stdout}{stderr}");
        stdout + &stderr
    }

    fn list(&self) -> Vec<Value> {
        let listed = self.attempt("backup list --json", TIMEOUT).stdout;
        listed.lines().map(|line| serde_json::from_str(line).expect("a line of JSON")).collect()
    }

    fn entry(&self, stream: &str) -> Value {
        self.list().into_iter().find(|it| it["stream"] == stream && it["deleted"] == false).unwrap_or_default()
    }

    /// For the source of the first stream.
    fn forget(&self) -> String {
        self.run(&format!("backup forget --source {}", self.list()[0]["source"].as_str().expect("a name")), 0)
    }

    /// A new server with what a restore into its store has made of these arguments.
    fn restored(&self, arguments: &str) -> Origin {
        let store = TempDir::new_in(self.dir.path()).expect("a temporary directory").keep();
        self.run(&format!("restore --store_dir {} {arguments}", store.display()), 0);
        let key = self.variables.iter().find(|(name, _)| *name == "LEAT_STORE_KEY");
        let key = key.map(|(_, key)| format!("key: {key}")).unwrap_or_default();
        Origin::start_with(&format!("jetstream {{ store_dir: {store:?}\n{key} }}"))
    }

    /// The objects in the folders with this name. MinIO has a folder for each.
    fn objects(&self, folder: &str) -> Vec<PathBuf> {
        let mut found = files_below(self.dir.path());
        found.iter_mut().filter(|path| path.ends_with("xl.meta")).for_each(|path| _ = path.pop());
        found.retain(|path| path.parent().is_some_and(|parent| parent.ends_with(folder)));
        found.sort();
        found
    }
}

fn files_below(path: &Path) -> Vec<PathBuf> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().flat_map(|entry| files_below(&entry.path())).collect(),
        Err(_) => vec![path.to_owned()],
    }
}

impl Origin {
    fn start(archive: &Archive, keys: &str) -> Self {
        Self::start_with(&Self::text(archive, keys))
    }

    /// With the stream `S`, [filled](Self::fill) and backed up to a directory.
    fn backed_up(count: usize, bytes: usize) -> (Archive, Self) {
        let archive = Archive::directory();
        let mut origin = Self::start(&archive, "");
        origin.create("S", &json!({}));
        origin.fill("S", count, bytes);
        back_up(&origin.server);
        (archive, origin)
    }

    fn text(archive: &Archive, keys: &str) -> String {
        format!("jetstream {{ store_dir: store }}\n{SYSTEM}{}", archive.block(keys))
    }

    fn start_with(text: &str) -> Self {
        Self::start_adapted(text, |server| server)
    }

    fn start_by(clock: &FakeClock, archive: &Archive, keys: &str) -> Self {
        Self::start_adapted(&Self::text(archive, keys), |server| clock.attach(server))
    }

    /// The permissions of files hold for it.
    fn start_unprivileged(text: &str) -> Self {
        Self::start_adapted(text, |server| server.within(Sandbox { is_unprivileged: true, ..Sandbox::default() }))
    }

    fn start_adapted(text: &str, adapt: impl FnOnce(ServerBuilder) -> ServerBuilder) -> Self {
        let config = Config::new(text);
        let server = adapt(config.server().shards(2).monitor()).start();
        Self { api: JsApi::new(server.requester()), server, config }
    }

    fn restart(&mut self) {
        self.server.restart_same_port();
        self.api = JsApi::new(self.server.requester());
    }

    fn snapshot(&mut self) -> Snapshot {
        self.server.kill();
        let snapshot = Snapshot::of(&self.server.dir().join("store"));
        self.restart();
        snapshot
    }

    /// The second backup marks the streams that the volume lacks.
    fn restore_volume(&mut self, snapshot: &Snapshot) {
        self.server.kill();
        snapshot.restore(&self.server.dir().join("store"));
        self.restart();
        (0..2).for_each(|_| back_up(&self.server));
    }

    /// Those of its backup since the start.
    fn failures(&self) -> u64 {
        Metrics::of(&self.server, "").sum("leat_backup_failures_total", "")
    }

    /// Until a step of its backup has begun from now on, and has failed.
    #[track_caller]
    fn await_retry(&self) {
        let before = self.failures();
        wait_until("it has failed again", TIMEOUT, || self.failures() >= before + 2);
    }

    /// Reloads that configuration, and keeps a stream with a message of 100,000 bytes from being written anew.
    fn expire_without_new_points(&self, text: &str) {
        self.server.limit_file_size(50_000);
        self.config.reload(&self.server, text);
    }

    /// Its subjects are its name and all below that.
    fn create(&mut self, name: &str, more: &Value) {
        let mut config = more.clone();
        config["subjects"] = json!([name, format!("{name}.>")]);
        assert_eq!(self.api.create_stream(name, &config)["error"], Value::Null);
    }

    /// Stores messages that cannot be compressed.
    fn fill(&mut self, subject: &str, count: usize, bytes: usize) {
        for _ in 0..count {
            let text = String::from_iter(std::iter::repeat_with(fastrand::alphanumeric).take(bytes));
            assert_eq!(self.api.ask(subject, &text)["error"], Value::Null);
        }
    }

    /// What clients see of a stream: its configuration, its state and each message.
    fn contents(&mut self, stream: &str) -> Vec<Value> {
        let mut info = self.api.expect(&format!("STREAM.INFO.{stream}"), &Value::Null);
        let (mut seq, get) = (0, format!("STREAM.MSG.GET.{stream}"));
        let next = || {
            let message = self.api.request(&get, &json!({"seq": seq + 1, "next_by_subj": ">"}))["message"].take();
            seq = message["seq"].as_u64()?;
            Some(message)
        };
        ["created", "config", "state"]
            .map(|part| info[part].take())
            .into_iter()
            .chain(std::iter::from_fn(next))
            .collect()
    }
}

/// Spoils [`DOOMED`] in the store between the end by `signal` and a start.
pub(crate) fn damage(server: &mut Server, signal: i32) {
    server.signal(signal);
    server.wait_exit(TIMEOUT).expect("it ends");
    for path in files_below(&server.dir().join("store")) {
        if let Some(at) = memchr::memmem::find(&fs::read(&path).expect("a file"), DOOMED.as_bytes()) {
            let file = fs::File::options().write(true).open(&path);
            file.and_then(|file| file.write_all_at(b"#", at as u64)).expect("it can be written");
        }
    }
    server.restart_same_port();
}

fn try_back_up(server: &Server, flags: &[&str]) -> Finished {
    run(&[&["backup", "now", "--server", &format!("SYS:x@{}", server.addr())], flags].concat())
}

/// Has a server with [`SYSTEM`], and its cluster, write what has changed.
#[track_caller]
pub(crate) fn back_up(server: &Server) {
    let Finished { code, stdout, stderr } = try_back_up(server, &[]);
    assert!(code == Some(0) && stdout.contains("complete"), "{stdout}{stderr}");
}
