//! Sends blocks over the outgoing lane.

use std::io;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::connection::{Opener, Wire};
use super::protocol::{AnswerReader, BlockWriter, NOT_TAKEN, TAKEN};
use super::queue::{Answer, Job, Jobs, Outgoing};
use crate::admission::ADMISSION_TIMEOUT;
use crate::block_stream::SendBlockError;
use crate::close::Close;
use crate::endpoint::MAX_BLOCK_STREAMS;
use crate::link::Link;

/// How long blocks wait for a lane before they use the link. Waiting pays off, because in a flash crowd the first
/// blocks make up a twentieth of a 100 MB file.
const OPEN_TIMEOUT: Duration = Duration::from_millis(300);
/// How long blocks use the link after a lane broke or failed to open.
const RETRY_DELAY: Duration = Duration::from_mins(1);
/// The lane is closed if a cancelled block gets no response for this long.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(2);

/// Opens a lane on demand, and reopens it after failures, until the link ends.
pub(crate) async fn open(link: Link, opener: Opener) -> Result<(), Close> {
    let outgoing = &link.lanes().outgoing;
    let lanes = async {
        let mut state = outgoing.subscribe();
        while state
            .wait_for(|outgoing| matches!(outgoing, Outgoing::Opening))
            .await
            .is_ok()
        {
            if let Err(error) = serve(&link, &opener).await {
                tracing::debug!(peer = %link.peer().short(), %error, "TCP failed; sending blocks over QUIC");
            }
            outgoing.send_replace(Outgoing::Closed);
            sleep(RETRY_DELAY).await;
            outgoing.send_replace(Outgoing::Unused);
        }
    };
    tokio::select! {
        () = lanes => {}
        _ = link.connection().closed() => {}
    }
    Ok(())
}

/// Opens one lane and sends blocks until it fails.
async fn serve(link: &Link, opener: &Opener) -> io::Result<()> {
    let outgoing = &link.lanes().outgoing;
    let mut connecting = Box::pin(opener.connect(link.remote(), link.peer()));
    let lane = if let Ok(connected) = timeout(OPEN_TIMEOUT, &mut connecting).await {
        connected?
    } else {
        outgoing.send_replace(Outgoing::Closed);
        timeout(ADMISSION_TIMEOUT, connecting).await??
    };
    match lane.wire {
        Wire::V1(stream) => {
            let (mut read, mut write) = tokio::io::split(*stream);
            send_blocks(link, &mut read, &mut write).await
        }
        Wire::Framed(mut read, mut write) => send_blocks(link, &mut *read, &mut *write).await,
    }
}

async fn send_blocks<W: BlockWriter>(
    link: &Link,
    read: &mut impl AnswerReader,
    write: &mut W,
) -> io::Result<()> {
    let (asked, awaited) = mpsc::channel(MAX_BLOCK_STREAMS as usize);
    let (queue, jobs) = mpsc::channel(MAX_BLOCK_STREAMS as usize);
    link.lanes().outgoing.send_replace(Outgoing::Open(Jobs {
        queue,
        carries_compressed: W::CARRIES_COMPRESSED,
    }));
    tokio::try_join!(
        write_blocks(write, jobs, asked),
        read_answers(read, awaited)
    )?;
    Ok(())
}

/// Writes blocks in sequence. Interleaved blocks would all complete only at the end.
async fn write_blocks(
    writer: &mut impl BlockWriter,
    mut jobs: mpsc::Receiver<Job>,
    asked: mpsc::Sender<Answer>,
) -> io::Result<()> {
    while let Some(Job { outgoing, answer }) = jobs.recv().await {
        if outgoing.unwanted.is_cancelled() {
            continue;
        }
        if asked.send(answer).await.is_err() {
            break;
        }
        writer.write_block(&outgoing).await?;
    }
    Ok(())
}

/// Reads the responses: one per block, in order.
async fn read_answers(
    reader: &mut impl AnswerReader,
    mut awaited: mpsc::Receiver<Answer>,
) -> io::Result<()> {
    while let Some(Answer { outcome, unwanted }) = awaited.recv().await {
        // If only TCP is blocked, the peer cancels long before TCP times out. Its next requests must not wait on this
        // lane.
        let stuck = async {
            unwanted.cancelled().await;
            sleep(CANCEL_TIMEOUT).await;
        };
        let answer = tokio::select! {
            biased;
            answer = reader.read_answer() => answer?,
            () = stuck => return Err(io::ErrorKind::TimedOut.into()),
        };
        let told = match answer {
            TAKEN => Ok(()),
            NOT_TAKEN => Err(SendBlockError::Stopped),
            other => return Err(io::Error::other(format!("the answer {other}"))),
        };
        if told.is_err() {
            unwanted.cancel();
        }
        // The receiver is gone if the block was cancelled.
        let _ = outcome.send(told);
    }
    Ok(())
}
