//! A stream that keeps everything: pipelined publishes, messages with ids that are sent until they are answered, and
//! atomic batches, among them large ones in whose commit the server is killed.

use leat::verify::{OpId, Publish};

use super::{Crew, consumers, message, publish_several, read};
use crate::failure::Outcome;
use crate::verify::client::Client;
use crate::verify::setup::Segments;
use crate::verify::stream::Storage;
use crate::verify::target::Ambush;

/// A large batch fills several small segments, or several commits to a large one.
const BATCH_BYTES_SMALL_SEGMENTS: usize = 3_000_000;
const BATCH_BYTES_LARGE_SEGMENTS: usize = 12_000_000;

/// The sizes of the messages of large batches. Leat stores the last one in parts.
const BATCH_MESSAGE_BYTES: [usize; 3] = [40_000, 150_000, 400_000];

pub(super) fn start(crew: &mut Crew<'_>) {
    crew.add(2, 20, publish_several);
    let mut unanswered = None;
    crew.add(1, 10, async move |client| publish_once(client, &mut unanswered).await);
    if crew.stream.storage != Storage::Async {
        crew.add(1, 20, small_batch);
        crew.add(1, 10, large_batch);
    }
    crew.add(2, 10, read);
    consumers::add_consumer(crew);
}

/// Publishes a message with an id. It is sent again if it has got no answer, and sometimes although it has.
async fn publish_once(client: &mut Client, unanswered: &mut Option<OpId>) -> Outcome<()> {
    let publish = Publish { has_id: true, ..message(&mut client.rng) };
    let sent = match *unanswered {
        Some(op) => client.resend(op),
        None => client.send(publish),
    };
    unanswered.get_or_insert(sent.op());
    client.answer(&sent).await?;
    unanswered.take_if(|_| client.rng.u8(..4) > 0);
    Ok(())
}

async fn small_batch(client: &mut Client) -> Outcome<()> {
    let mut parts: Vec<Publish> = (0..client.rng.u8(1..8)).map(|_| message(&mut client.rng)).collect();
    if client.rng.u8(..4) == 0 {
        // The subject is hardly ever empty, and then the whole batch is refused.
        let place = client.rng.usize(..parts.len());
        parts[place].expected = Some(0);
    }
    let sent = client.send_batch(&parts).await?;
    client.answer(&sent).await.map(drop)
}

/// Kills the server in the middle of a commit.
async fn large_batch(client: &mut Client) -> Outcome<()> {
    if !client.stream.target.take_ambush(Ambush::Batch) {
        return Ok(());
    }
    let bytes = match Segments::of_round(client.stream.seed) {
        Segments::Small => BATCH_BYTES_SMALL_SEGMENTS,
        Segments::Large => BATCH_BYTES_LARGE_SEGMENTS,
    };
    let size = client.rng.choice(BATCH_MESSAGE_BYTES).expect("there are sizes");
    let part = Publish { padding_bytes: size.min(client.max_payload() / 2), ..message(&mut client.rng) };
    let parts = vec![part; bytes / size];
    let sent = client.send_batch(&parts).await?;
    client.stream.target.pause_others().await;
    client.kill_while_writing(bytes).await?;
    client.answer(&sent).await.map(drop)
}
