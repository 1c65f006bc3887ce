//! Rollups of subjects and of the whole stream. The large ones also leave the garbage that makes a log clean itself.

use leat::verify::{Filter, Publish, Rollup, Subject};

use super::{Crew, SUBJECTS, message, publish_several, read};
use crate::failure::Outcome;
use crate::verify::client::Client;
use crate::verify::target::Ambush;

/// The subject of large rollups. Nobody else writes to it, so what a kill has left there is still there when it is read.
const LARGE_SUBJECT: Subject = SUBJECTS;

const LARGE_BYTES_MAX: usize = 1 << 20;

/// How far below a power of two the size of a rollup lies after which the server is killed.
const BOUNDARY_BYTES: usize = 6000;

/// Room for headers and for what identifies a message.
const OVERHEAD_BYTES: usize = 512;

pub(super) fn start(crew: &mut Crew<'_>) {
    crew.add(1, 20, publish_several);
    crew.add(1, 30, small_rollup);
    crew.add(1, 150, large_rollup);
    crew.add(2, 20, read);
}

async fn small_rollup(client: &mut Client) -> Outcome<()> {
    let rollup = Some(if client.rng.u8(..60) == 0 { Rollup::All } else { Rollup::Subject });
    // A rollup whose condition fails must remove nothing.
    let expected = (client.rng.u8(..4) == 0).then_some(0);
    let publish = Publish { rollup, expected, ..message(&mut client.rng) };
    client.publish(publish).await.map(drop)
}

async fn large_rollup(client: &mut Client) -> Outcome<()> {
    client.scan(Filter::one(LARGE_SUBJECT)).await?;
    let small = Publish { subject: LARGE_SUBJECT, ..Publish::default() };
    let sent: Vec<_> = (0..client.rng.u8(1..10)).map(|_| client.send(small)).collect();
    client.answers(&sent).await?;

    let most = client.max_payload().min(LARGE_BYTES_MAX).saturating_sub(OVERHEAD_BYTES);
    let rollup = |padding_bytes| Publish { padding_bytes, rollup: Some(Rollup::Subject), ..small };
    if !client.stream.target.take_ambush(Ambush::Rollup) {
        let padding_bytes = client.rng.usize(..=most);
        return client.publish(rollup(padding_bytes)).await.map(drop);
    }
    // A message that just fills one of the server's buffers pushes the record of its removals into the next one, which
    // nothing else writes while the other clients pause. Buffers tend to have a power of two as their size.
    client.stream.target.pause_others().await;
    let padding_bytes = (LARGE_BYTES_MAX >> client.rng.u8(..2)) - client.rng.usize(..BOUNDARY_BYTES);
    let sent = client.send(rollup(padding_bytes.min(most)));
    if client.rng.u8(..4) == 0 {
        client.kill_while_writing(padding_bytes).await?;
    }
    client.answer(&sent).await?;
    client.stream.target.kill();
    Ok(())
}
