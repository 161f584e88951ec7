//! Reads a job's small files in the same packs as `get`, so that the two never ask the source for one file twice.
//!
//! A job lists single files, which every release can copy and hold. The asking host therefore takes each file out of its
//! pack. A pin's files replace their packs. Those of a preheat lie beside them until the other hosts have their copies.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use dfnode_base::blocking::spawn_blocking;
use dfnode_content::File as Wanted;
use dfnode_node::Handle;
use dfnode_node::get::{Caller, Fetch, GetEvent};
use dfnode_node::ops::{Principal, TakesPacks};
use dfnode_source::pack::{self, MAX_FAILURES_IN_A_ROW, MIN_FILES, PackedFile};
use dfnode_tracker::TaskId;
use futures::{StreamExt as _, stream};
use tokio::sync::OnceCell;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

/// How many packs are read or wait for their files to be taken out.
const PACKS_AT_ONCE: usize = 4;
/// This long after its pack was authorized, a private file that is taken out costs a request of its own.
const MAX_GRANT_AGE: Duration = Duration::from_secs(10);

/// The packs of one job.
pub(in crate::jobs) struct Packs<'a> {
    node: &'a Handle,
    caller: Caller,
    batch: Option<u64>,
    /// Each pack, and what fires when its last file has been read.
    all: Vec<(Weak<Pack>, CancellationToken)>,
    failures_in_a_row: AtomicUsize,
}

/// A pack, which each of its files keeps.
pub(in crate::jobs) struct Pack {
    folder: Fetch,
    files: Vec<PackedFile>,
    /// The folder's request with its credentials, and when the source gave every file to that.
    granted: OnceCell<Option<(Fetch, Instant)>>,
    _in_use: DropGuard,
}

impl<'a> Packs<'a> {
    /// Also returns the pack of each file that has one, by the file's position.
    pub(in crate::jobs) fn of(
        node: &'a Handle,
        caller: Caller,
        batch: Option<u64>,
        files: &[Wanted],
    ) -> (Self, BTreeMap<usize, Arc<Pack>>) {
        let (mut all, mut of_file) = (Vec::new(), BTreeMap::new());
        let small = files.iter().enumerate().filter_map(|(at, file)| {
            let folder = file.folder().filter(|it| it.may_pack())?;
            Some(((at, folder), PackedFile::of(&file.entry)?))
        });
        let small: Vec<_> = small.collect();
        let folders = small.chunk_by(|one, other| std::ptr::eq(one.0.1, other.0.1));
        let folders = folders.filter(|it| it.len() >= MIN_FILES);
        for files in folders.flat_map(|it| pack::split(it.iter().cloned())) {
            let (places, files): (Vec<_>, Vec<_>) = files.into_iter().unzip();
            let [(_, folder), _, ..] = places[..] else {
                continue;
            };
            let read = CancellationToken::new();
            let pack = Arc::new(Pack {
                folder: folder.clone(),
                files,
                granted: OnceCell::new(),
                _in_use: read.clone().drop_guard(),
            });
            all.push((Arc::downgrade(&pack), read));
            of_file.extend(places.iter().map(|(at, _)| (*at, Arc::clone(&pack))));
        }
        let packs = Self {
            node,
            caller,
            batch,
            all,
            failures_in_a_row: AtomicUsize::new(0),
        };
        (packs, of_file)
    }

    /// Reads the next packs while the files of earlier ones are taken out.
    pub(in crate::jobs) async fn read_ahead(&self) {
        let read = |at: usize| async move {
            let (pack, has_no_files_left) = &self.all[at];
            if let Some(pack) = pack.upgrade() {
                self.granted(&pack).await;
            }
            has_no_files_left.cancelled().await;
        };
        let all = stream::iter(0..self.all.len());
        all.for_each_concurrent(PACKS_AT_ONCE, read).await;
    }

    /// The request that takes a file out of its `pack`, usually without asking the source. If there is none, the file must
    /// be read by itself.
    pub(in crate::jobs) async fn request_for(&self, pack: &Pack, file: &Wanted) -> Option<Fetch> {
        let (mut request, read) = self.granted(pack).await?.clone();
        let (hooks, version) = (self.node.hooks(), file.entry.version()?);
        request.url.set_path(file.entry.url.path());
        let task = hooks.task_of_request(request.clone()).await;
        let store = hooks.store()?;
        // Meanwhile a caller may have got a later version.
        let found = spawn_blocking(move || store.locate(task, None)).await;
        let found = found.ok()?.filter(|it| it.version == version)?;
        if !request.has_credentials() {
            // A peer may have supplied the pack, so the file is only as fresh as the job's listing.
            request.max_age = Some(Fetch::ANY_AGE);
        } else if read.elapsed() < MAX_GRANT_AGE {
            request.seen = Some((found.version, Instant::now()));
        }
        Some(request)
    }

    async fn granted<'p>(&self, pack: &'p Pack) -> Option<&'p (Fetch, Instant)> {
        let granted = pack.granted.get_or_init(|| Box::pin(self.read(pack)));
        granted.await.as_ref()
    }

    async fn read(&self, pack: &Pack) -> Option<(Fetch, Instant)> {
        let question = TakesPacks {
            request: pack.folder.clone(),
            files: pack.files.clone(),
        };
        let is_wanted = self.failures_in_a_row.load(Ordering::Relaxed) < MAX_FAILURES_IN_A_ROW
            && self.node.call(Principal::User(self.caller), question).await == Ok(true);
        if !is_wanted {
            return None;
        }
        if self.download(pack).await.is_none() {
            self.failures_in_a_row.fetch_add(1, Ordering::Relaxed);
            return None;
        }
        self.failures_in_a_row.store(0, Ordering::Relaxed);
        let folder = pack.folder.clone();
        let sent = self.node.hooks().as_sent(self.caller.uid, folder).await;
        sent.map(|it| (it, Instant::now()))
    }

    async fn download(&self, pack: &Pack) -> Option<()> {
        let request = pack.folder.clone().for_files(pack.files.clone());
        let request = request.in_background().in_batch(self.batch);
        let mut download = self.node.fetch(self.caller, request).await.ok()?;
        loop {
            if let GetEvent::Done(summary) = download.next().await?.ok()? {
                return summary.note.is_none().then_some(());
            }
        }
    }
}

/// Removes those of a preheat's `files` that a pack has too.
pub(in crate::jobs) async fn return_to_packs(node: &Handle, files: Vec<TaskId>) -> Option<()> {
    for file in files {
        let store = node.hooks().store()?;
        let asking = spawn_blocking(move || store.can_return_to_pack(file));
        if asking.await.ok()? {
            // A caller or a pin may need the file, which then stays.
            let _ = node.hooks().remove_alone(file).await;
        }
    }
    Some(())
}
