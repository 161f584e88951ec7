//! Holds back the end of a whole file until it has matched its digest, because many clients check nothing themselves.
//!
//! The node hashes the file anyway, so its result counts as long as every byte of the response came from it. After a
//! failover the proxy hashes the response itself. If the node's bytes do not match, the held ones may be the only wrong
//! ones, and are read once more from the upstream.

use std::time::Duration;

use bytes::Bytes;
use dfnode_node::get::{ByteStream, GetError, StreamError};
use dfnode_node::whole_digest::{Algorithm, Hasher};
use dfnode_tracker::Digest;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// A client gets one of the held bytes this often, so that it does not time out while a large file is hashed.
const DRIP_PERIOD: Duration = Duration::from_secs(2);
/// The node has this long for its check, and as long as hashing takes at [`SLOW_HASH_BYTES_PER_SEC`].
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);
const SLOW_HASH_BYTES_PER_SEC: u64 = 50_000_000;

/// The bytes of a response do not have their digest, or are not there to be compared with it.
#[derive(Debug, thiserror::Error)]
#[error("the file has not matched its digest")]
pub(in crate::serve) struct Mismatch;

/// The check of one response. Each chunk passes through [`Self::hold`] and [`Self::release`].
pub(in crate::serve) struct DigestCheck {
    /// The digest in the file's name. Without one, the node may know a checksum from the source.
    named: Option<Digest>,
    length: u64,
    state: HashState,
    held: Bytes,
    /// Whether the client has got a part of the held chunk.
    has_dripped: bool,
    is_in_doubt: bool,
    /// The work for which the held bytes wait.
    pending: Option<BoxFuture<'static, Result<HashState, Mismatch>>>,
}

/// Who has the hash of the bytes so far.
enum HashState {
    Node,
    /// The proxy is hashing the bytes that came from the node.
    CatchingUp(JoinHandle<Option<Hasher>>),
    /// Like [`Self::CatchingUp`], without the held bytes, which may be wrong.
    Doubting(JoinHandle<Option<Hasher>>),
    Proxy(Hasher),
    /// There is nothing more to check.
    Ended,
}

impl DigestCheck {
    pub(in crate::serve) const fn new(named: Option<Digest>, length: u64) -> Self {
        Self {
            named,
            length,
            state: HashState::Node,
            held: Bytes::new(),
            has_dripped: false,
            is_in_doubt: false,
            pending: None,
        }
    }

    /// Whether the check works without the node.
    pub(super) const fn has_digest(&self) -> bool {
        self.named.is_some()
    }

    /// Whether the file has failed a check, and has not matched since.
    pub(super) const fn is_in_doubt(&self) -> bool {
        self.is_in_doubt
    }

    /// Prepares for bytes that are not in the file of `node`.
    pub(in crate::serve) fn leave(&mut self, node: &ByteStream) {
        if matches!(self.state, HashState::Node) {
            self.state = catch_up(self.named.as_ref(), node);
        }
    }

    /// Takes the next chunk. With the last one, it may take `node` too.
    pub(in crate::serve) fn hold(
        &mut self,
        chunk: Bytes,
        is_last: bool,
        node: &mut Option<Box<ByteStream>>,
    ) {
        self.held = chunk.clone();
        let (state, named) = (
            std::mem::replace(&mut self.state, HashState::Ended),
            self.named.clone(),
        );
        let node = node.take_if(|_| is_last && matches!(state, HashState::Node));
        self.pending = Some(match node {
            Some(node) => ask_node(node, named, self.length).boxed(),
            None => hash(state, chunk, named.filter(|_| is_last)).boxed(),
        });
    }

    /// The held bytes that the client may have next. `None` if none are held.
    pub(in crate::serve) async fn release(&mut self) -> Result<Option<Bytes>, Mismatch> {
        while let Some(pending) = &mut self.pending {
            match timeout(DRIP_PERIOD, pending).await {
                Ok(state) => {
                    self.pending = None;
                    self.state = state?;
                    self.is_in_doubt &= !matches!(self.state, HashState::Ended);
                    if matches!(self.state, HashState::Doubting(_)) {
                        return Err(Mismatch);
                    }
                    return Ok(Some(std::mem::take(&mut self.held)));
                }
                Err(_) if self.held.len() > 1 => {
                    self.has_dripped = true;
                    return Ok(Some(self.held.split_to(1)));
                }
                Err(_) => {}
            }
        }
        Ok(None)
    }

    /// Drops the held bytes after a mismatch, if others could still make the file right. Returns their number.
    pub(super) fn take_back(&mut self) -> Option<u64> {
        self.is_in_doubt = true;
        let can_be_mended = matches!(self.state, HashState::Doubting(_)) && !self.has_dripped;
        can_be_mended.then(|| std::mem::take(&mut self.held).len() as u64)
    }
}

fn catch_up(named: Option<&Digest>, node: &ByteStream) -> HashState {
    named.map_or(HashState::Ended, |named| {
        HashState::CatchingUp(node.replay(Hasher::new(&[Algorithm::of(named)])))
    })
}

/// Adds a chunk to the proxy's hash, if it keeps one, and compares that with `expected`, if given.
async fn hash(
    state: HashState,
    chunk: Bytes,
    expected: Option<Digest>,
) -> Result<HashState, Mismatch> {
    let mut hasher = match state {
        HashState::Node | HashState::Ended => return Ok(state),
        HashState::CatchingUp(work) | HashState::Doubting(work) => {
            work.await.ok().flatten().ok_or(Mismatch)?
        }
        HashState::Proxy(hasher) => hasher,
    };
    hasher.update(&chunk);
    let Some(expected) = expected else {
        return Ok(HashState::Proxy(hasher));
    };
    (hasher.finish() == [expected])
        .then_some(HashState::Ended)
        .ok_or(Mismatch)
}

/// Checks a response whose bytes have all come from `node`.
async fn ask_node(
    mut node: Box<ByteStream>,
    named: Option<Digest>,
    length: u64,
) -> Result<HashState, Mismatch> {
    let limit = CHECK_TIMEOUT + Duration::from_secs(length / SLOW_HASH_BYTES_PER_SEC);
    match node.checked(limit).await {
        Ok(found) if found == named => Ok(HashState::Ended),
        Err(StreamError::Untrue | StreamError::Get(GetError::DigestMismatch { .. })) => {
            let hasher = Hasher::new(&[Algorithm::of(&named.ok_or(Mismatch)?)]);
            Ok(HashState::Doubting(node.replay_front(hasher)))
        }
        Ok(_) | Err(_) => hash(catch_up(named.as_ref(), &node), Bytes::new(), named).await,
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_check_releases_all_but_one_byte() {
        let mut whole = DigestCheck::new(Some(Digest::Sha256([1; 32])), 3);
        let slowly = sleep(10 * DRIP_PERIOD).map(|()| Some(Hasher::new(&[Algorithm::Sha256])));
        whole.state = HashState::CatchingUp(tokio::spawn(slowly));
        whole.hold(Bytes::from_static(b"abc"), true, &mut None);
        assert_eq!(whole.release().await.unwrap().unwrap(), "a");
        assert_eq!(whole.release().await.unwrap().unwrap(), "b");
        assert!(whole.release().await.is_err());
    }
}
