//! Forwards a download's events at the pace of its caller.

use std::os::fd::AsFd;
use std::time::Duration;

use dfnode_api::get::{Download, GetEvent, SharedOutputState};
use dfnode_base::untrusted_fd::UntrustedFd;
use dfnode_tracker::MAX_SMALL_FILE_BYTES;
use tokio::time::{sleep, timeout};

use super::{Connection, Disconnected, KEEPALIVE_INTERVAL, REQUEST_TIMEOUT, WRITE_TIMEOUT};
use crate::control::wire::{
    DownloadEvent, MAX_HANDLED_BYTES, MAX_REPLY_BYTES, Reply, Request, decode, encode,
};

/// How often to check whether a slow caller has caught up.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(100);

/// Events sent ahead of the one that the caller is handling, so that its next bytes are verified and still in memory.
const EVENTS_AHEAD: u64 = 1;

/// How many times a caller is asked for its descriptor. The node accepts none while many others are being closed.
const MAX_DESCRIPTOR_REQUESTS: usize = 50;

impl Connection {
    /// Forwards a download's events until it ends or the caller disconnects.
    pub(super) async fn relay(&mut self, mut download: Download) -> Result<(), Disconnected> {
        let mut sent: u64 = 0;
        let mut handled: Option<u64> = None;
        loop {
            let is_behind = match handled {
                Some(handled) => sent > handled.saturating_add(EVENTS_AHEAD),
                // There are no acknowledgements for small files, nor from callers of older releases.
                None => sent > EVENTS_AHEAD && self.channel.is_behind(),
            };
            download.hold(is_behind);
            let wait = download.wait_reason();
            let event = tokio::select! {
                biased;
                number = self.read_handled() => {
                    match number? {
                        Some(number) => handled = Some(number),
                        None => download.output().offer(self.channel.offered.take()),
                    }
                    if handled > Some(0) {
                        download.output().withdraw_invitation();
                    }
                    continue;
                }
                event = download.next() => event,
                () = sleep(CATCH_UP_INTERVAL), if is_behind => continue,
                _ = timeout(KEEPALIVE_INTERVAL, wait.retried()) => {
                    self.keep_alive(wait.get(), wait.source()).await?;
                    continue;
                }
            };
            let is_last = matches!(event, Some(Ok(GetEvent::Done(_))));
            if let Some(placed) = download.output().take_answer() {
                self.report(DownloadEvent::Placed(placed)).await?;
            }
            match event {
                None => return Ok(()),
                Some(Err(error)) => self.report(DownloadEvent::Failed(error)).await?,
                Some(Ok(event)) => self.send_event(event, &download).await?,
            }
            if is_last {
                return self.keep_output(download.output()).await;
            }
            sent += 1;
        }
    }

    /// Asks the caller for the file or socket that its request names.
    pub(super) async fn receive_descriptor(&mut self) -> Result<Option<UntrustedFd>, Disconnected> {
        for _ in 0..MAX_DESCRIPTOR_REQUESTS {
            self.channel.expects_file = true;
            self.reply(&Reply::WantsDescriptor).await?;
            timeout(REQUEST_TIMEOUT, self.read_handled())
                .await
                .map_err(|_| Disconnected)??;
            if self.channel.offered.is_some() {
                break;
            }
            sleep(CATCH_UP_INTERVAL).await;
        }
        Ok(self.channel.offered.take())
    }

    /// Waits for the finished output, if the node has written a part of it.
    async fn keep_output(&mut self, output: &SharedOutputState) -> Result<(), Disconnected> {
        if !output.awaits_output() {
            return Ok(());
        }
        self.channel.expects_file = true;
        while self.read_handled().await?.is_some() {}
        output.keep(self.channel.offered.take()).await;
        self.reply(&Reply::Kept).await
    }

    /// Reads the number of events that the caller has handled, or `None` for its output. Any other input ends the download.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future loses nothing.
    async fn read_handled(&mut self) -> Result<Option<u64>, Disconnected> {
        let body = self
            .channel
            .read(MAX_HANDLED_BYTES)
            .await?
            .ok_or(Disconnected)?;
        match decode(&body) {
            Ok(Request::Handled(number)) => Ok(Some(number)),
            Ok(Request::Output) => Ok(None),
            Ok(_) | Err(_) => Err(Disconnected),
        }
    }

    async fn send_event(
        &mut self,
        event: GetEvent,
        download: &Download,
    ) -> Result<(), Disconnected> {
        match event {
            GetEvent::Started(started) => {
                let wants_output = download.output().ask();
                self.channel.expects_file |= wants_output;
                let reply = Reply::Download(DownloadEvent::Started {
                    id: started.id,
                    task: started.task,
                    version: started.version,
                    length: started.length,
                    wants_handled: started.length.is_none_or(|it| it > MAX_SMALL_FILE_BYTES),
                    wants_output,
                });
                let frame = encode(&reply, MAX_REPLY_BYTES).ok_or(Disconnected)?;
                let file = started.file.0.as_fd();
                Ok(
                    timeout(WRITE_TIMEOUT, self.channel.write(&frame, Some(file)))
                        .await
                        .map_err(|_| Disconnected)??,
                )
            }
            GetEvent::Progress(progress) => {
                let from_parent = Some(download.parent_bytes()).filter(|it| *it > 0);
                self.report(DownloadEvent::Progress {
                    progress,
                    from_parent,
                })
                .await
            }
            GetEvent::Restarted => self.report(DownloadEvent::Restarted).await,
            GetEvent::Done(summary) => {
                let done = DownloadEvent::Done {
                    summary,
                    saved: Some(download.saved()),
                    has_parent: download.has_parent(),
                    from_parent: download.has_parent().then(|| download.parent_bytes()),
                    confirmed_seconds_ago: download.confirmation_age().map(|age| age.as_secs()),
                };
                self.report(done).await
            }
        }
    }
}
