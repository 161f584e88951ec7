//! The caller's side of a download over the control socket.

use std::fs::File;
use std::ops::Range;
use std::sync::Arc;

use dfnode_api::get::{CacheFile, GetEvent, Started, WaitReasonCell};
use dfnode_base::untrusted_fd::UntrustedFd;
use tokio::time::timeout;

use super::{Client, ClientError, RESPONSE_TIMEOUT, RemoteError, read_reply, unexpected};
use crate::control::wire::{
    DownloadEvent, MAX_HANDLED_BYTES, NO_SUCH_REQUEST, Reply, Request, encode,
};

/// A download that runs in a daemon. Dropping it detaches this caller.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub struct RemoteDownload {
    client: Client,
    ended: bool,
    /// The number of events received.
    events: u64,
    /// The number of events acknowledged, or `None` if the node did not ask for acknowledgements.
    acknowledged: Option<u64>,
    wait_reason: WaitReasonCell,
    wants_output: bool,
    /// Whether no other request may follow on this connection.
    is_last: bool,
    placed: Option<Vec<Range<u64>>>,
    saved: Option<u64>,
    has_parent: bool,
    from_parent: Option<u64>,
    confirmed_seconds_ago: Option<u64>,
    /// The request's file or socket, which the node asks for.
    descriptor: Option<Arc<UntrustedFd>>,
}

impl RemoteDownload {
    pub(super) fn new(client: Client) -> Self {
        Self {
            client,
            ended: false,
            events: 0,
            acknowledged: None,
            wait_reason: WaitReasonCell::default(),
            wants_output: false,
            is_last: false,
            placed: None,
            saved: None,
            has_parent: false,
            from_parent: None,
            confirmed_seconds_ago: None,
            descriptor: None,
        }
    }

    pub(super) fn with_descriptor(self, descriptor: Option<Arc<UntrustedFd>>) -> Self {
        Self { descriptor, ..self }
    }

    /// Waits for the next event; `None` after `Done` or an error.
    ///
    /// Call this after copying the bytes of the last event. The node reads cached bytes from disk only shortly before
    /// the caller needs them, so that the caller finds them in memory.
    pub async fn next(&mut self) -> Option<Result<GetEvent, RemoteError>> {
        if self.ended {
            return None;
        }
        self.acknowledge().await;
        let event = self.read_event().await;
        self.ended = matches!(event, Ok(GetEvent::Done(_)) | Err(_));
        self.is_last |= self.wants_output || event.is_err();
        Some(event)
    }

    /// Returns the connection if the download is done and the node waits for nothing but another request.
    #[doc(hidden)]
    pub fn into_client(self) -> Option<Client> {
        (self.ended && !self.is_last).then_some(self.client)
    }

    /// What the download waits for. The node sends it only while there are no events.
    pub fn wait_reason(&self) -> WaitReasonCell {
        self.wait_reason.clone()
    }

    /// After `Done`, how many of the bytes from peers did not cross the link. A node of an older release does not say.
    #[doc(hidden)]
    pub const fn saved(&self) -> Option<u64> {
        self.saved
    }

    /// How many of the bytes from the source a parent cluster has supplied, if the node has one and says so.
    #[doc(hidden)]
    pub const fn parent_bytes(&self) -> Option<u64> {
        self.from_parent
    }

    /// After `Done`, whether the node has a parent cluster, whose bytes count as the source's.
    #[doc(hidden)]
    pub const fn has_parent(&self) -> bool {
        self.has_parent
    }

    /// After `Done`, how long ago the source confirmed the version, if it may have had another when the caller came.
    #[doc(hidden)]
    pub const fn confirmed_seconds_ago(&self) -> Option<u64> {
        self.confirmed_seconds_ago
    }

    /// Always `false`: an output is never a link to the cache file.
    pub const fn offers_file(&self) -> bool {
        false
    }

    /// Always `false`; see [`Self::offers_file`].
    #[expect(clippy::unused_async, reason = "keeps the public signature stable")]
    pub async fn borrow_file(&mut self) -> bool {
        false
    }

    /// Has no effect; see [`Self::offers_file`].
    #[expect(clippy::unused_async, reason = "keeps the public signature stable")]
    pub async fn confirm_link(&mut self) {}

    /// Whether the last `Started` has asked for the caller's draft, which the node would write by itself.
    #[doc(hidden)]
    pub const fn wants_output(&self) -> bool {
        self.wants_output
    }

    /// Sends the draft. Then nothing may be copied before [`Self::take_placed`] has answered or the download is done.
    /// After `Done`, sends the finished output. A broken connection shows in the next event.
    #[doc(hidden)]
    pub async fn send_output(&mut self, file: &File) {
        self.client.send_file(file).await;
        if self.ended {
            let _ = read_reply(&mut self.client.channel).await;
        }
    }

    /// The ranges that the node has written into the draft. Ask after every event.
    #[doc(hidden)]
    pub const fn take_placed(&mut self) -> Option<Vec<Range<u64>>> {
        self.placed.take()
    }

    /// Acknowledges all events received so far.
    async fn acknowledge(&mut self) {
        if self.acknowledged.is_none_or(|told| told == self.events) {
            return;
        }
        if let Some(frame) = encode(&Request::Handled(self.events), MAX_HANDLED_BYTES) {
            // The node may have sent its final event before it disconnected, so go on reading after an error.
            let _ = timeout(RESPONSE_TIMEOUT, self.client.channel.write(&frame, None)).await;
        }
        self.acknowledged = Some(self.events);
    }

    /// Records what `event` says about the wait. Returns whether it is only a keep-alive.
    fn note_wait(&self, event: &DownloadEvent) -> bool {
        let wait = if let DownloadEvent::Stalled { reason, source } = event {
            Some((*reason, Some(source.clone())))
        } else if let DownloadEvent::WaitingFor(reason) = event {
            Some((Some(*reason), None))
        } else {
            matches!(event, DownloadEvent::Waiting).then_some((None, None))
        };
        let is_keep_alive = wait.is_some();
        let (reason, source) = wait.unwrap_or_default();
        self.wait_reason.set(reason);
        self.wait_reason.set_source(source);
        is_keep_alive
    }

    async fn read_event(&mut self) -> Result<GetEvent, RemoteError> {
        loop {
            let reply = read_reply(&mut self.client.channel)
                .await
                .map_err(RemoteError::Lost)?;
            if matches!(&reply, Reply::Refused(why) if why.starts_with(NO_SUCH_REQUEST)) {
                let why = "the running node is too old for this request; upgrade and restart it";
                return Err(RemoteError::Lost(ClientError::Refused(why.to_owned())));
            }
            if let (Reply::WantsDescriptor, Some(descriptor)) = (&reply, self.descriptor.clone()) {
                self.send_output(descriptor.file()).await;
                continue;
            }
            let Reply::Download(event) = reply else {
                return Err(RemoteError::Lost(unexpected(reply)));
            };
            if !matches!(event, DownloadEvent::Placed(_)) && !self.note_wait(&event) {
                self.events += 1;
            }
            return match event {
                DownloadEvent::Started {
                    id,
                    task,
                    version,
                    length,
                    wants_handled,
                    wants_output,
                } => {
                    (self.wants_output, self.placed) = (wants_output, None);
                    if wants_handled {
                        self.acknowledged.get_or_insert(0);
                    }
                    let file = self.client.channel.take_file();
                    let file = file.ok_or(RemoteError::Lost(ClientError::Nonsense))?;
                    let file = CacheFile(Arc::new(File::from(file)));
                    Ok(GetEvent::Started(Started {
                        id,
                        task,
                        version,
                        length,
                        file,
                    }))
                }
                DownloadEvent::Placed(placed) => {
                    self.placed = Some(placed);
                    continue;
                }
                DownloadEvent::Progress {
                    progress,
                    from_parent,
                } => {
                    self.from_parent = from_parent;
                    Ok(GetEvent::Progress(progress))
                }
                DownloadEvent::Restarted => Ok(GetEvent::Restarted),
                DownloadEvent::Done {
                    summary,
                    saved,
                    has_parent,
                    from_parent,
                    confirmed_seconds_ago,
                } => {
                    (self.saved, self.has_parent) = (saved, has_parent);
                    self.from_parent = from_parent;
                    self.confirmed_seconds_ago = confirmed_seconds_ago;
                    Ok(GetEvent::Done(summary))
                }
                DownloadEvent::Failed(error) => Err(RemoteError::Get(error)),
                DownloadEvent::Waiting
                | DownloadEvent::WaitingFor(_)
                | DownloadEvent::Stalled { .. } => continue,
            };
        }
    }
}
