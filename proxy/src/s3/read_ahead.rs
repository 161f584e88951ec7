//! Fetches the next ranges for a client that reads an object in order.

use std::ops::Range;
use std::sync::Arc;

use dfnode_content::upstream::{Client, trace_parent};
use dfnode_node::get::{Fetch, GetEvent};
use tokio::time::timeout;

use super::grants::Grant;
use super::sequential_readers::IDLE_TTL;
use crate::context::ProxyContext;
use crate::user_accounting::{Account, ByteOrigins};

/// Notes that a client reads `range`, and fetches what follows if it reads in order.
pub(super) fn follow(
    shared: &Arc<ProxyContext>,
    fetch: &Fetch,
    grant: &Grant,
    range: Range<u64>,
    account: Account,
) {
    let key = blake3::hash(format!("{:?}", (&fetch.url, grant.version)).as_bytes()).into();
    let ahead = shared.s3_readers.add(key, &range, grant.length);
    let Some(ahead) = ahead.filter(|_| !shared.client.config.prefetch) else {
        return;
    };
    let (own, version) = (Arc::clone(shared), grant.version);
    let mut fetch = fetch
        .clone()
        .with_allowlist(shared.client.allowlist.clone())
        .for_proxy(trace_parent::current());
    fetch.range = Some((ahead.start, Some(ahead.end - 1)));
    shared.spawn(async move {
        let Ok(mut download) = own.node.fetch(Client::CALLER, fetch).await else {
            return;
        };
        let (origins, mut task) = (Arc::<ByteOrigins>::default(), None);
        let mut tally = account.tally(Arc::clone(&origins));
        while let Ok(Some(Ok(event))) = timeout(IDLE_TTL, download.next()).await {
            match event {
                GetEvent::Started(started) if started.version != version => break,
                GetEvent::Started(started) => task = Some(started.task),
                GetEvent::Progress(progress) => {
                    origins.note(&progress, download.parent_bytes());
                    if let Some(task) = task {
                        own.advancing.insert(task, ());
                    }
                }
                GetEvent::Restarted | GetEvent::Done(_) => {}
            }
            tally();
        }
    });
}
