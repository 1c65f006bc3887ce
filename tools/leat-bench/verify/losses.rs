//! Counts the acknowledged messages that a replica lacks, in a stream from which nothing is removed.
//!
//! The checks of a history say that a promise is broken, not for how many messages. And they rely on direct gets, which
//! any replica may answer. Here each message is fetched by its number from the leader, while each replica leads.

use std::time::{Duration, Instant};

use leat::verify::OpId;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::client::message_in;
use super::cluster;
use super::stream::Stream;
use crate::connection::Connection;
use crate::failure::{Failure, Outcome};

const STREAM_NOT_FOUND: u64 = 10059;

/// Gets that are under way together. The leader is looked at before and after them.
const GETS_MAX: usize = 256;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Adds to `stream.lost` what any replica lacks. Fails if one cannot be read; what was found until then counts.
pub(super) async fn count(stream: &Stream) -> Outcome<()> {
    // The leader comes first, since it can be read even if the others never become current.
    let first = match cluster::await_leader(stream).await {
        Ok(leader) => leader,
        Err(failure) => {
            if cluster::info(stream).await["error"]["err_code"] == STREAM_NOT_FOUND {
                stream.lost.borrow_mut().extend(stream.acknowledged.borrow().iter().map(|(publish, _)| *publish));
            }
            return Err(failure);
        }
    };
    read_replica(stream, &first).await?;
    for server in cluster::await_current(&stream.target, &stream.name).await?.iter().filter(|server| **server != first)
    {
        read_replica(stream, server).await?;
    }
    Ok(())
}

async fn read_replica(stream: &Stream, server: &str) -> Outcome<()> {
    let (mut unread, mut progress) = (stream.acknowledged.borrow().clone(), Instant::now());
    while !unread.is_empty() {
        if progress.elapsed() > stream.target.patience {
            let (name, count) = (&stream.name, unread.len());
            return Err(Failure::new(format!("{server} does not answer for {count} acknowledged messages of {name}")));
        }
        if cluster::await_leader(stream).await? != server {
            cluster::make_leader(&stream.target, &stream.name, server).await?;
        }
        let (asked, before) = (unread.split_off(unread.len().saturating_sub(GETS_MAX)), unread.len());
        let mut answers = get_all(stream, &asked).await;
        // A leader that meets damage may resign, and leave the answers to a sound replica.
        if cluster::await_leader(stream).await? != server {
            answers.clear();
        }
        for (index, &(publish, seq)) in asked.iter().enumerate() {
            match answers.get(index).map(|answer| message_in(stream, answer)) {
                Some(Ok(Some(seen))) if seen.publish == Ok(publish) => {}
                Some(Ok(_)) => drop(stream.lost.borrow_mut().insert(publish)),
                Some(Err(_)) | None => unread.push((publish, seq)),
            }
        }
        if unread.len() < before + asked.len() {
            progress = Instant::now();
        } else {
            sleep(RETRY_INTERVAL).await;
        }
    }
    Ok(())
}

/// Tries each server. They are taken in turn, so a single attempt in each pass could always meet one that was removed.
async fn connect(stream: &Stream) -> Option<Connection> {
    for _ in stream.target.urls() {
        if let Ok(Ok(connection)) = timeout(ANSWER_TIMEOUT, Connection::open(&stream.target.next_client()?.1)).await {
            return Some(connection);
        }
    }
    None
}

/// The answers to gets of these messages in their order, up to the first one that does not come.
async fn get_all(stream: &Stream, messages: &[(OpId, u64)]) -> Vec<Value> {
    let mut answers = Vec::new();
    let Some(mut connection) = connect(stream).await else { return answers };
    let subject = format!("$JS.API.STREAM.MSG.GET.{}", stream.name);
    let send = |(_, seq): &(OpId, u64)| {
        let inbox = connection.reply_inbox();
        connection.publish(&subject, Some(&inbox), "", json!({"seq": seq}).to_string().as_bytes());
        inbox
    };
    let inboxes: Vec<_> = messages.iter().map(send).collect();
    for inbox in &inboxes {
        let Ok(Some(answer)) = connection.receive(inbox, ANSWER_TIMEOUT).await else { break };
        answers.push(answer.json().unwrap_or_default());
    }
    answers
}
