//! Sends blocks over the outgoing lanes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::poll_immediate;
use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio::try_join;

use super::connection::{Lane, LaneHandshaker, LaneStream};
use super::protocol::{AnswerReader, BlockWriter, NOT_TAKEN, TAKEN};
use super::queue::{AckWaiter, BlockQueue, OutgoingLaneState, QueuedBlock};
use super::scaling::{LaneScaler, LaneSpeed};
use crate::blocks::stream::SendBlockError;
use crate::connection::close::Close;
use crate::connection::endpoint::MAX_BLOCK_STREAMS;
use crate::connection::key_proof::ADMISSION_TIMEOUT;
use crate::link::Link;

/// How long blocks wait for a lane before they use the link. Waiting pays off, because in a flash crowd the first
/// blocks make up a twentieth of a 100 MB file.
const OPEN_TIMEOUT: Duration = Duration::from_millis(300);
/// How long blocks use the link after a lane broke or failed to open.
const RETRY_DELAY: Duration = Duration::from_mins(1);
/// The lane is closed if a cancelled block gets no response for this long.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(2);

/// Opens a lane on demand, and reopens it after failures and idle times, until the link ends.
pub(crate) async fn open(link: Link, opener: LaneHandshaker) -> Result<(), Close> {
    let outgoing = &link.lanes().outgoing;
    let lanes = async {
        let mut state = outgoing.subscribe();
        while state
            .wait_for(|outgoing| matches!(outgoing, OutgoingLaneState::Opening))
            .await
            .is_ok()
        {
            let Err(error) = serve(&link, &opener).await else {
                continue;
            };
            if !link.is_closed() {
                tracing::debug!(peer = %link.peer().short(), %error, "TCP failed; sending blocks over QUIC");
                opener.budget.count_fallback();
            }
            outgoing.send_replace(OutgoingLaneState::Closed);
            sleep(RETRY_DELAY).await;
            outgoing.send_replace(OutgoingLaneState::Unused);
        }
    };
    tokio::select! {
        () = lanes => {}
        _ = link.connection().closed() => {}
    }
    Ok(())
}

/// Opens the first lane and sends blocks until it is idle or fails. Any further lanes end with it.
async fn serve(link: &Link, opener: &LaneHandshaker) -> io::Result<()> {
    let outgoing = &link.lanes().outgoing;
    let mut connecting = Box::pin(opener.connect(link.remote(), link.peer()));
    let lane = if let Ok(connected) = timeout(OPEN_TIMEOUT, &mut connecting).await {
        connected?
    } else {
        outgoing.send_replace(OutgoingLaneState::Closed);
        timeout(ADMISSION_TIMEOUT, connecting).await??
    };
    let (queue, jobs) = mpsc::channel(MAX_BLOCK_STREAMS as usize);
    outgoing.send_replace(OutgoingLaneState::Open(BlockQueue {
        queue,
        carries_compressed: matches!(lane.wire, LaneStream::Framed(..)),
    }));
    let (jobs, mut further) = (Arc::new(Mutex::new(jobs)), JoinSet::new());
    let LaneScaler { most, fast, .. } = opener.spread;
    let most = if lane.allows_more { most } else { 1 };
    let on_sample = |took| {
        while further.try_join_next().is_some() {}
        if took <= fast && further.len() + 1 < most {
            // A task of its own lets the lane use another processor.
            further.spawn(serve_further(
                link.clone(),
                opener.clone(),
                Arc::clone(&jobs),
            ));
        }
    };
    let closing = async {
        while !link.lanes().close_if_idle() {
            sleep(opener.spread.idle).await;
        }
        std::future::pending().await
    };
    tokio::select! {
        sent = send_blocks(lane, LaneFeeder::new(&jobs, None, on_sample)) => sent,
        never = closing => never,
    }
}

/// Opens a lane beside the first, and sends blocks until it is slow or fails.
async fn serve_further(link: Link, opener: LaneHandshaker, jobs: Arc<JobQueue>) {
    let serving = async {
        let connecting = Box::pin(opener.connect(link.remote(), link.peer()));
        let lane = timeout(ADMISSION_TIMEOUT, connecting).await??;
        send_blocks(lane, LaneFeeder::new(&jobs, Some(opener.spread.slow), drop)).await
    };
    if let Err(error) = serving.await {
        tracing::debug!(peer = %link.peer().short(), %error, "a further lane failed");
        // This task counts as a lane while it runs, so sleeping here delays the next attempt to open one.
        sleep(RETRY_DELAY).await;
    }
}

/// The jobs of a link. The lane that has been free the longest takes the next one.
type JobQueue = Mutex<mpsc::Receiver<QueuedBlock>>;

/// Gives one lane its jobs, and measures its speed.
struct LaneFeeder<'a, F> {
    jobs: &'a JobQueue,
    pace: LaneSpeed,
    /// The lane gets no more jobs when a sample takes this long.
    slow: Option<Duration>,
    on_sample: F,
}

impl<'a, F: FnMut(Duration)> LaneFeeder<'a, F> {
    fn new(jobs: &'a JobQueue, slow: Option<Duration>, on_sample: F) -> Self {
        let pace = LaneSpeed::new(Instant::now());
        Self {
            jobs,
            pace,
            slow,
            on_sample,
        }
    }

    async fn next(&mut self) -> Option<QueuedBlock> {
        let jobs = self.jobs;
        let next = async { jobs.lock().await.recv().await };
        let job = match self.slow.map(|slow| self.pace.since + slow) {
            None => next.await?,
            Some(end) if Instant::now() < end => timeout_at(end, next).await.ok()??,
            Some(_) => return None,
        };
        if let Some(took) = self.pace.add(Instant::now(), job.outgoing.payload.len()) {
            (self.on_sample)(took);
        }
        Some(job)
    }
}

/// Returns when `feed` has ended and all of its blocks are answered.
async fn send_blocks(lane: Lane, feed: LaneFeeder<'_, impl FnMut(Duration)>) -> io::Result<()> {
    let (asked, awaited) = mpsc::channel(MAX_BLOCK_STREAMS as usize);
    match lane.wire {
        LaneStream::V1(stream) => {
            let (mut read, mut write) = tokio::io::split(*stream);
            let writing = write_blocks(&mut write, feed, asked);
            try_join!(writing, read_answers(&mut read, awaited))?;
        }
        LaneStream::Framed(mut read, mut write) => {
            let writing = write_blocks(&mut *write, feed, asked);
            try_join!(writing, read_answers(&mut *read, awaited))?;
        }
    }
    Ok(())
}

/// Writes blocks in sequence. Interleaved blocks would all complete only at the end.
///
/// Short blocks that are already waiting share one write.
async fn write_blocks(
    writer: &mut impl BlockWriter,
    mut feed: LaneFeeder<'_, impl FnMut(Duration)>,
    asked: mpsc::Sender<AckWaiter>,
) -> io::Result<()> {
    let (mut run, mut bytes) = (Vec::new(), 0);
    let mut next = feed.next().await;
    while let Some(QueuedBlock { outgoing, answer }) = next.take() {
        let is_alone = outgoing.throttle.is_some();
        if !outgoing.unwanted.is_cancelled() {
            if asked.send(answer).await.is_err() {
                break;
            }
            bytes += outgoing.payload.len();
            run.push(outgoing);
        }
        let room = writer.run_bytes().saturating_sub(bytes);
        // With a full `asked`, the next block would wait for answers to blocks that were never written.
        if !is_alone && room > 0 && asked.capacity() > 0 {
            next = poll_immediate(feed.next()).await.flatten();
        }
        let joins = |job: &QueuedBlock| {
            job.outgoing.throttle.is_none() && job.outgoing.payload.len() <= room
        };
        if !run.is_empty() && !next.as_ref().is_some_and(joins) {
            writer.write_run(&run).await?;
            run.clear();
            bytes = 0;
        }
        if next.is_none() {
            next = feed.next().await;
        }
    }
    Ok(())
}

/// Reads the responses: one per block, in order.
async fn read_answers(
    reader: &mut impl AnswerReader,
    mut awaited: mpsc::Receiver<AckWaiter>,
) -> io::Result<()> {
    while let Some(AckWaiter { outcome, unwanted }) = awaited.recv().await {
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
