//! Whom a download serves: a job, a client of the proxy, or a command with an output.

use super::Fetch;
use crate::get::TraceParent;

/// Whether the caller can be asked for the draft of its output.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum OutputDraftSupport {
    #[default]
    Impossible,
    Possible,
}

/// What the proxy knows about its client.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct ProxyClient {
    trace_parent: Option<TraceParent>,
    /// The bytes that the client reads in order, if it does. A request that prefetches asks for more.
    streamed: Option<(u64, Option<u64>)>,
}

impl Fetch {
    /// Marks the request as one for which nobody waits, so that it yields to all others.
    #[doc(hidden)]
    #[must_use]
    pub const fn in_background(mut self) -> Self {
        self.is_background = true;
        self
    }

    /// Whether the request yields to all others.
    #[doc(hidden)]
    pub const fn is_background(&self) -> bool {
        self.is_background
    }

    /// Marks the request as one for a file that a hold will keep.
    #[doc(hidden)]
    #[must_use]
    pub const fn for_keeping(mut self) -> Self {
        self.is_to_keep = true;
        self
    }

    /// Whether a hold will keep the file.
    #[doc(hidden)]
    pub const fn is_to_keep(&self) -> bool {
        self.is_to_keep
    }

    /// Marks the request as one for a preheat, after which a packed file returns to its pack.
    #[doc(hidden)]
    #[must_use]
    pub const fn for_preheat(mut self, is_preheat: bool) -> Self {
        self.is_preheat = is_preheat;
        self
    }

    /// Whether the request is for a preheat.
    #[doc(hidden)]
    pub const fn is_preheat(&self) -> bool {
        self.is_preheat
    }

    /// Has the views count the download for the folder, model or job that its caller has reported under this number.
    #[doc(hidden)]
    #[must_use]
    pub const fn in_batch(mut self, number: Option<u64>) -> Self {
        self.batch = number;
        self
    }

    /// The number of its batch, if any.
    #[doc(hidden)]
    pub const fn batch(&self) -> Option<u64> {
        self.batch
    }

    /// Marks the request as one for a client of the proxy, whose own request may be part of a trace.
    #[doc(hidden)]
    #[must_use]
    pub fn for_proxy(mut self, trace_parent: Option<TraceParent>) -> Self {
        self.proxied = Some(Box::new(ProxyClient {
            trace_parent,
            streamed: None,
        }));
        self
    }

    /// Says that the proxy reads `range` with a [`ByteStream`](super::ByteStream), which can take peers' blocks from a pipe.
    #[doc(hidden)]
    #[must_use]
    pub fn streamed(mut self, range: Option<(u64, Option<u64>)>) -> Self {
        if let Some(proxied) = &mut self.proxied {
            proxied.streamed = Some(range.unwrap_or((0, None)));
        }
        self
    }

    pub(crate) fn streamed_range(&self) -> Option<(u64, Option<u64>)> {
        self.proxied.as_ref()?.streamed
    }

    /// Whether the request is for a client of the proxy.
    #[doc(hidden)]
    pub const fn is_for_proxy(&self) -> bool {
        self.proxied.is_some()
    }

    /// The range that the caller reads.
    #[doc(hidden)]
    pub fn read_range(&self) -> Option<(u64, Option<u64>)> {
        self.streamed_range().or(self.range)
    }

    /// Sets whether the caller can be asked for the draft of its output.
    #[doc(hidden)]
    pub const fn set_may_offer_draft(&mut self, may_offer: bool) {
        self.draft = if may_offer {
            OutputDraftSupport::Possible
        } else {
            OutputDraftSupport::Impossible
        };
    }

    /// Whether the node may be able to write the caller's output. A caller that accepts no pipe needs the cache file, and a
    /// pack has many outputs.
    #[doc(hidden)]
    pub fn may_offer_draft(&self) -> bool {
        self.draft == OutputDraftSupport::Possible
            && self.pipe
            && self.range.is_none()
            && self.packing.is_none()
    }

    /// The caller's span, if it names one.
    #[doc(hidden)]
    pub fn trace_parent(&self) -> Option<TraceParent> {
        if let Some(proxied) = &self.proxied {
            return proxied.trace_parent;
        }
        let is_it = |name: &str| name.trim().eq_ignore_ascii_case(TraceParent::HEADER);
        let (_, value) = self.headers.iter().find(|(name, _)| is_it(name))?;
        TraceParent::parse(value)
    }
}
