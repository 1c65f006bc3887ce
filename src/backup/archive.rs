//! Requests to the directory or the bucket, with their timeouts, and with errors that are fit for a log.

use std::cell::RefCell;
use std::collections::HashMap;
use std::io;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::aws::AmazonS3Builder;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ClientOptions, GetOptions, ObjectStore, ObjectStoreExt as _, PutPayload, RetryConfig};
use prost::Message as _;

use super::directory::Directory;
use super::names::{DATA, FLAG, Folder, Loss, POINTS, PointName, Source, parse_data, prevailing};
use super::object::{self, Key};
use super::point::{Object, Point};
use super::{Error, Result};
use crate::base::clock::Time;
use crate::config::Secret;
use crate::config::backup::{Bucket, Location, Login};
use crate::io::disk::encryption::Keys;

/// For one attempt. Eight objects of 8 MiB that share a link get through in it at 2 Mbit/s.
pub(super) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(300);
/// Failed attempts are repeated within this time, as after S3's `503 Slow Down`.
const RETRY_TIMEOUT: Duration = Duration::from_secs(15);
const RETRIES_MAX: usize = 5;
/// A reader waits for a part of an object, so that is begun anew after so long without a byte.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// As many as one request to S3 takes.
const DELETES_MAX: usize = 1000;
const ERROR_CHARS_MAX: usize = 600;

/// What has gone to an archive.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    pub(super) requests: AtomicU64,
    pub(super) uploaded_bytes: AtomicU64,
}

/// Those of a source.
pub(super) struct Folders {
    pub(super) all: Vec<Folder>,
    /// Those with a [flag](Folder::flag).
    pub(super) marked: Vec<Folder>,
}

/// What one listing of a folder's points shows, oldest first.
pub(super) struct History {
    /// With those that do not [prevail](super::names::prevailing).
    pub(super) points: Vec<PointName>,
    pub(super) losses: Vec<Loss>,
}

/// See the module.
pub(crate) struct Archive {
    location: Location,
    store: Box<dyn ObjectStore>,
    /// Unless it is a bucket.
    directory: Option<Directory>,
    /// What is written is sealed with the first, if `is_encrypting`.
    secrets: Vec<Secret>,
    is_encrypting: bool,
    keys: RefCell<HashMap<Source, Rc<[Key]>>>,
    traffic: Arc<Traffic>,
}

fn open_bucket(bucket: &Bucket) -> object_store::Result<impl ObjectStore + use<>> {
    // The HTTP client takes the provider of the process. It is an error if one is there already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let builder = match &bucket.login {
        Login::Instance => AmazonS3Builder::from_env(),
        Login::Keys { id, secret, token } => {
            let builder =
                AmazonS3Builder::new().with_access_key_id(id.expose()).with_secret_access_key(secret.expose());
            token.iter().fold(builder, |builder, token| builder.with_token(token.expose()))
        }
    };
    let is_plain = bucket.endpoint.as_ref().is_some_and(|url| url.starts_with("http://"));
    let options = ClientOptions::new().with_timeout(ATTEMPT_TIMEOUT).with_allow_http(is_plain);
    let retry = RetryConfig { max_retries: RETRIES_MAX, retry_timeout: RETRY_TIMEOUT, ..RetryConfig::default() };
    let builder = builder.with_bucket_name(&bucket.name).with_client_options(options).with_retry(retry);
    let builder = bucket.endpoint.iter().fold(builder, AmazonS3Builder::with_endpoint);
    let store = bucket.region.iter().fold(builder, AmazonS3Builder::with_region).build()?;
    Ok(object_store::prefix::PrefixStore::new(store, Path::parse(&bucket.prefix)?))
}

impl Archive {
    /// Makes no request.
    pub(crate) fn open(location: &Location, keys: &Keys) -> Result<Self> {
        let (directory, store): (_, object_store::Result<Box<dyn ObjectStore>>) = match location {
            Location::Directory(path) => {
                let directory = Directory::open(path).map_err(|error| failure(location, &error))?;
                let store = LocalFileSystem::new_with_prefix(directory.root());
                (Some(directory), store.map(|store| Box::new(store.with_automatic_cleanup(true)) as _))
            }
            Location::Bucket(bucket) => (None, open_bucket(bucket).map(|store| Box::new(store) as _)),
        };
        Ok(Self {
            store: store.map_err(|error| failure(location, &error))?,
            directory,
            location: location.clone(),
            secrets: keys.key.iter().chain(&keys.previous).cloned().collect(),
            is_encrypting: keys.key.is_some(),
            keys: RefCell::default(),
            traffic: Arc::default(),
        })
    }

    pub(super) fn counted_in(self, traffic: Arc<Traffic>) -> Self {
        Self { traffic, ..self }
    }

    fn keys_of(&self, source: &Source) -> Rc<[Key]> {
        let derive = || self.secrets.iter().map(|secret| Key::derive(secret, source)).collect();
        self.keys.borrow_mut().entry(source.clone()).or_insert_with(derive).clone()
    }

    /// A file system may hang, and has no timeout of its own.
    async fn in_time<T>(&self, work: impl Future<Output = T>) -> Result<T> {
        let outcome = tokio::time::timeout(ATTEMPT_TIMEOUT + 2 * RETRY_TIMEOUT, work).await;
        outcome.map_err(|_| Error::Failed(format!("{} does not answer", self.location)))
    }

    async fn request<T>(&self, path: &str, request: impl Future<Output = object_store::Result<T>>) -> Result<T> {
        self.traffic.requests.fetch_add(1, Relaxed);
        match self.in_time(request).await? {
            Err(object_store::Error::NotFound { .. }) if !path.is_empty() => {
                self.in_directory(Directory::check).await?;
                Err(Error::Missing(path.to_owned()))
            }
            outcome => outcome.map_err(|error| failure(&self.location, &error)),
        }
    }

    /// Does nothing in a bucket.
    async fn in_directory(&self, work: impl FnOnce(&Directory) -> io::Result<()> + Send + 'static) -> Result<()> {
        let Some(directory) = self.directory.clone() else { return Ok(()) };
        let done = self.in_time(tokio::task::spawn_blocking(move || work(&directory))).await?;
        done.unwrap_or_else(|error| Err(io::Error::other(error))).map_err(|error| failure(&self.location, &error))
    }

    /// Has to come before its first object.
    pub(super) async fn create_folder(&self, folder: &Folder) -> Result<()> {
        let folder = folder.clone();
        self.in_directory(move |directory| directory.create_folder(&folder)).await
    }

    pub(super) async fn put(&self, source: &Source, path: &str, content: Vec<u8>) -> Result<()> {
        let object = object::seal(path, &content, self.keys_of(source).first().filter(|_| self.is_encrypting))?;
        drop(content);
        self.put_sealed(path, object).await
    }

    pub(super) async fn put_sealed(&self, path: &str, parts: impl IntoIterator<Item = Vec<u8>>) -> Result<()> {
        let parts = Vec::from_iter(parts);
        let bytes = parts.iter().map(|part| part.len() as u64).sum();
        if self.directory.is_some() {
            self.traffic.requests.fetch_add(1, Relaxed);
            let path = path.to_owned();
            let write = move |directory: &Directory| {
                directory.write(&path, &parts).map_err(|error| io::Error::new(error.kind(), format!("{path}: {error}")))
            };
            self.in_directory(write).await?;
        } else {
            let object = PutPayload::from_iter(parts.into_iter().map(Bytes::from));
            self.request("", self.store.put(&path.into(), object)).await?;
        }
        self.traffic.uploaded_bytes.fetch_add(bytes, Relaxed);
        Ok(())
    }

    /// The object does not pass through this server, but for a directory without hard links.
    pub(super) async fn copy(&self, from: String, to: String) -> Result<()> {
        if self.directory.is_none() {
            self.request(&from, self.store.copy(&(*from).into(), &(*to).into())).await?;
            // S3 may tell of a failure in an answer with status 200, and the library knows only some of those.
            return self.has(&to).await?.then_some(()).ok_or(Error::Missing(to));
        }
        self.traffic.requests.fetch_add(1, Relaxed);
        let copy = move |directory: &Directory| {
            directory.copy(&from, &to).map_err(|error| io::Error::new(error.kind(), format!("{from}: {error}")))
        };
        self.in_directory(copy).await
    }

    pub(super) async fn get_sealed(&self, path: &str) -> Result<Vec<u8>> {
        self.request(path, async { self.store.get(&path.into()).await?.bytes().await }).await.map(Vec::from)
    }

    /// Some bytes of an object, or fewer if it ends before; and the time from the first of them to the last.
    pub(super) async fn part(&self, path: &str, range: Range<u64>) -> Result<(Vec<u8>, Duration)> {
        let begun = Instant::now();
        match self.request(path, self.download(path, range.clone())).await {
            // A range behind the end is refused like anything else.
            Err(error @ Error::Failed(_)) if begun.elapsed() < STALL_TIMEOUT => {
                match self.request(path, unless_stalled(self.store.head(&path.into()))).await {
                    Ok(object) if object.size < range.end => Err(Error::Damaged(path.to_owned())),
                    _ => Err(error),
                }
            }
            outcome => outcome,
        }
    }

    async fn download(&self, path: &str, range: Range<u64>) -> object_store::Result<(Vec<u8>, Duration)> {
        let options = GetOptions { range: Some(range.clone().into()), ..GetOptions::default() };
        let answer = unless_stalled(self.store.get_opts(&path.into(), options)).await?;
        let begun = Instant::now();
        // The library would read a file in tiny pieces.
        if self.directory.is_some() {
            return unless_stalled(answer.bytes()).await.map(|bytes| (bytes.into(), begun.elapsed()));
        }
        let (mut bytes, mut pieces) = (Vec::with_capacity((range.end - range.start) as usize), answer.into_stream());
        while let Some(piece) = unless_stalled(pieces.try_next()).await? {
            bytes.extend_from_slice(&piece);
        }
        Ok((bytes, begun.elapsed()))
    }

    /// Also returns whether it is sealed as new objects are.
    async fn get(&self, source: &Source, path: &str) -> Result<(Vec<u8>, bool)> {
        let mut object = self.get_sealed(path).await?;
        let keys = self.keys_of(source);
        Ok((
            object::open(path, &mut object, &keys)?,
            object::has_key(&object, keys.first().filter(|_| self.is_encrypting)),
        ))
    }

    /// As [`Archive::get`].
    pub(super) async fn point(&self, folder: &Folder, name: PointName) -> Result<(Point, bool)> {
        let path = folder.point(name);
        let (content, has_key) = self.get(&folder.source, &path).await?;
        Ok((Point::decode(&content[..]).map_err(|_| Error::Damaged(path))?, has_key))
    }

    pub(super) async fn data(&self, folder: &Folder, object: &Object) -> Result<Vec<u8>> {
        let path = folder.data(object.name());
        let (content, _) = self.get(&folder.source, &path).await?;
        if object.has(&content) { Ok(content) } else { Err(Error::Damaged(path)) }
    }

    pub(super) async fn has(&self, path: &str) -> Result<bool> {
        match self.request(path, self.store.head(&path.into())).await {
            Err(Error::Missing(_)) => Ok(false),
            outcome => outcome.map(|_| true),
        }
    }

    /// One of these that it does not have.
    pub(super) async fn find_missing(&self, paths: Vec<String>) -> Result<Option<String>> {
        let found = try_join_all(paths.iter().map(|path| self.has(path))).await?;
        Ok(paths.into_iter().zip(found).find_map(|(path, is_there)| (!is_there).then_some(path)))
    }

    /// The last parts of the paths of the objects in a folder, and of its folders.
    async fn list(&self, folder: &str) -> Result<[Vec<String>; 2]> {
        let found = self.request("", self.store.list_with_delimiter(Some(&folder.into()))).await?;
        if self.directory.is_some() && found.objects.is_empty() && found.common_prefixes.is_empty() {
            // The library takes a directory that is gone, or may not be searched, for an empty one. Looking for a file in it fails.
            self.has(&format!("{folder}/any")).await?;
        }
        let name = |path: &Path| path.filename().map(str::to_owned);
        let objects = found.objects.iter().filter_map(|object| name(&object.location)).collect();
        Ok([objects, found.common_prefixes.iter().filter_map(name).collect()])
    }

    pub(super) async fn sources(&self) -> Result<Vec<Source>> {
        let [_, folders] = self.list("").await?;
        Ok(folders.iter().filter_map(|name| Source::parse(name)).collect())
    }

    pub(super) async fn folders(&self, source: &Source) -> Result<Folders> {
        let [objects, folders] = self.list(&source.to_string()).await?;
        Ok(Folders {
            all: folders.iter().filter_map(|name| Folder::parse(source, name)).collect(),
            marked: objects.iter().filter_map(|name| Folder::parse(source, name.strip_suffix(FLAG)?)).collect(),
        })
    }

    pub(super) async fn history(&self, folder: &Folder) -> Result<History> {
        let [objects, _] = self.list(&format!("{folder}/{POINTS}")).await?;
        let mut points = Vec::from_iter(objects.iter().filter_map(|name| PointName::parse(name)));
        let mut losses = Vec::from_iter(objects.iter().filter_map(|name| Loss::parse(name)));
        points.sort_unstable();
        losses.sort_unstable();
        Ok(History { points, losses })
    }

    /// See [`History::points`].
    pub(super) async fn points(&self, folder: &Folder) -> Result<Vec<PointName>> {
        Ok(self.history(folder).await?.points)
    }

    pub(super) async fn prevailing_names(&self, folder: &Folder) -> Result<Vec<PointName>> {
        Ok(prevailing(&self.points(folder).await?))
    }

    pub(super) async fn data_names(&self, folder: &Folder) -> Result<Vec<(Time, u64)>> {
        let [objects, _] = self.list(&format!("{folder}/{DATA}")).await?;
        Ok(objects.iter().filter_map(|name| parse_data(name)).collect())
    }

    /// In a directory, an upload that a kill has ended leaves a file that no listing shows.
    pub(super) async fn delete_unfinished(&self, folder: &Folder, age: Duration) {
        let folder = folder.clone();
        let delete = move |directory: &Directory| {
            directory.delete_unfinished(&folder, age);
            Ok(())
        };
        let _ = self.in_directory(delete).await;
    }

    /// What is gone already is no error.
    pub(super) async fn delete(&self, paths: &[String]) -> Result<()> {
        for some in paths.chunks(DELETES_MAX) {
            let some = Vec::from_iter(some.iter().map(|path| Ok(Path::from(&**path))));
            let outcomes = self.store.delete_stream(stream::iter(some).boxed()).map(|outcome| match outcome {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => Ok(()),
                Err(error) => Err(error),
            });
            self.request("", outcomes.try_collect::<()>()).await?;
        }
        Ok(())
    }
}

async fn unless_stalled<T>(work: impl Future<Output = object_store::Result<T>>) -> object_store::Result<T> {
    tokio::time::timeout(STALL_TIMEOUT, work).await.unwrap_or_else(|_| {
        let source = format!("nothing has come for {} seconds", STALL_TIMEOUT.as_secs()).into();
        Err(object_store::Error::Generic { store: "archive", source })
    })
}

/// S3 repeats the id of a key in its refusals.
fn failure(location: &Location, error: &dyn std::error::Error) -> Error {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |cause| cause.source()).map(ToString::to_string) {
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    if let Location::Bucket(Bucket { login: Login::Keys { id, secret, token }, .. }) = location {
        for key in [secret, id].into_iter().chain(token) {
            text = text.replace(key.expose(), "[REDACTED]");
        }
    }
    // What follows the message of such a document may have credentials of an instance.
    let said = text.split_inclusive("</Message>").next().unwrap_or_default();
    let said = said.chars().take(ERROR_CHARS_MAX).map(|it| if it.is_control() { ' ' } else { it });
    Error::Failed(format!("{location}: {}", String::from_iter(said)))
}
