//! Runs a link's tasks, and reports its start and its end.

use std::sync::Arc;

use bytes::Bytes;
use tokio::task::JoinSet;

use super::{Link, Streams};
use crate::blocks::stream;
use crate::connection::close::Close;
use crate::event_queue::{Arrival, EventSender};
use crate::lane::{self, LaneHandshaker};
use crate::links::Links;
use crate::streams::{control, push_pull};

impl Link {
    /// Reports `LinkUp`, serves the link, and reports `LinkDown`. `before` is the link that this one replaces. `first`
    /// is sent before all messages.
    #[dfnode_base::compiled_once(Sync)]
    pub(crate) async fn run(
        self,
        streams: Streams,
        before: Option<Self>,
        first: Option<Bytes>,
        opener: LaneHandshaker,
        links: Arc<Links>,
        arrivals: EventSender,
    ) {
        if let Some(before) = before {
            before.close(Close::Replaced);
            before.ended().await;
        }
        if arrivals.send(Arrival::LinkUp(self.clone())).await.is_ok() {
            self.serve(streams, first, opener, &arrivals).await;
        }
        self.close(Close::Shutdown);
        self.0.lanes.close();
        // Report before unregistering, so that a replacement still finds this link and delays its own `LinkUp`. Sending
        // fails only during shutdown.
        let _ = arrivals.send(Arrival::LinkDown { peer: self.0.peer }).await;
        links.leave(&self);
        self.0.ended.cancel();
    }

    /// Runs the link's tasks until one ends, then ends the others.
    async fn serve(
        &self,
        streams: Streams,
        first: Option<Bytes>,
        opener: LaneHandshaker,
        arrivals: &EventSender,
    ) {
        let mut parts = JoinSet::new();
        let Streams {
            messages,
            lanes,
            send,
            recv,
        } = streams;
        parts.spawn(control::write(self.clone(), messages, send, first));
        parts.spawn(control::read(self.clone(), recv, arrivals.clone()));
        parts.spawn(stream::accept(self.clone(), arrivals.clone()));
        parts.spawn(lane::accept(self.clone(), lanes, arrivals.clone()));
        parts.spawn(lane::open(self.clone(), opener));
        parts.spawn(push_pull::accept(self.clone(), arrivals.clone()));
        while let Some(ended) = parts.join_next().await {
            // The link must not outlive a task that panicked.
            let ended = ended.unwrap_or(Err(Close::Unwanted));
            if ended == Err(Close::Violation) {
                tracing::warn!(addr = %self.remote(), "a host broke the protocol");
            }
            self.close(ended.err().unwrap_or(Close::Unwanted));
        }
    }
}
