//! An object store, used as client libraries do. A put stores chunks under a new subject, replaces the object's
//! description by a rollup, and purges the chunks of the version before. A get reads the description, then its chunks.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;

use leat::verify::{Answer, Filter, OpId, Publish, Rollup, Subject};

use super::Crew;
use crate::failure::Outcome;
use crate::verify::client::Client;

/// The subjects of descriptions. Those of chunks follow.
const OBJECTS: Subject = 3;

const CHUNK_BYTES_MAX: usize = 64 << 10;

/// The content of descriptions, which the clients share since a payload only identifies its message.
#[derive(Default)]
struct Versions {
    chunks_of: HashMap<OpId, Subject>,
    count: Subject,
}

pub(super) fn start(crew: &mut Crew<'_>) {
    let versions = Rc::new(RefCell::new(Versions::default()));
    let of_writers = Rc::clone(&versions);
    crew.add(2, 60, async move |client| put(client, &of_writers).await);
    crew.add(2, 30, async move |client| get(client, &versions).await);
}

async fn put(client: &mut Client, versions: &RefCell<Versions>) -> Outcome<()> {
    let object = client.rng.u32(..OBJECTS);
    let chunks = OBJECTS + versions.borrow().count;
    versions.borrow_mut().count += 1;
    let chunk = Publish { subject: chunks, padding_bytes: client.rng.usize(..CHUNK_BYTES_MAX), ..Publish::default() };
    let sent: Vec<_> = (0..client.rng.u8(1..6)).map(|_| client.send(chunk)).collect();
    client.answers(&sent).await?;
    let old = current_chunks(client, versions, object).await?;
    let description = client.send(Publish { subject: object, rollup: Some(Rollup::Subject), ..Publish::default() });
    versions.borrow_mut().chunks_of.insert(description.op(), chunks);
    match (client.answer(&description).await?, old) {
        (Answer::Stored(_), Some(old)) => client.purge(Filter::one(old), None).await,
        _ => Ok(()),
    }
}

async fn get(client: &mut Client, versions: &RefCell<Versions>) -> Outcome<()> {
    let object = client.rng.u32(..OBJECTS);
    match current_chunks(client, versions, object).await? {
        Some(chunks) => client.download(chunks).await,
        None => Ok(()),
    }
}

async fn current_chunks(
    client: &mut Client,
    versions: &RefCell<Versions>,
    object: Subject,
) -> Outcome<Option<Subject>> {
    let description = client.last(object).await?.and_then(|seen| seen.publish.ok());
    Ok(description.and_then(|op| versions.borrow().chunks_of.get(&op).copied()))
}
