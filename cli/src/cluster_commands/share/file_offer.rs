//! Hands the files of one share to the node.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;

use anyhow::{Context as _, anyhow};
use dfnode_base::ambient::seed;
use dfnode_base::untrusted_fd::is_on_fuse;
use dfnode_cluster::shares::{OfferBatch, OfferFile, OfferFileReply, SharedPart};
use dfnode_content::share::{FileOrPack, List, PartSource, Tree, open_file};
use dfnode_node::control::Client;
use dfnode_source::share::{DigestAddress, Key, Name};
use futures::{StreamExt as _, TryStreamExt as _, stream};

use crate::args::ShareArgs;
use crate::client::{DaemonClient, refusal};
use crate::cluster_commands::hash_progress::ProgressPrinter;
use crate::exit::{Exit, ExitError};

/// How many large files the node hashes at once.
const FILES_AT_ONCE: usize = 4;

/// Hands one share's files to the node.
pub(super) struct ShareUploader<'a> {
    steer: &'a DaemonClient,
    /// The name whose earlier versions may make room.
    name: Option<Name>,
    key: Option<Key>,
    batch_id: u64,
    /// The length of all files.
    all_bytes: u64,
    meter: ProgressPrinter,
    /// The length of the folder's large files, if the cache copies them.
    copied_bytes: Cell<u64>,
    /// Whether a restart of the node would lose a file.
    is_fragile: Cell<bool>,
}

impl<'a> ShareUploader<'a> {
    pub(super) fn new(
        steer: &'a DaemonClient,
        name: Option<Name>,
        key: Option<Key>,
        all_bytes: u64,
    ) -> Self {
        Self {
            steer,
            name,
            key,
            batch_id: seed(),
            all_bytes,
            meter: ProgressPrinter::start(all_bytes),
            copied_bytes: Cell::new(0),
            is_fragile: Cell::new(false),
        }
    }

    /// Notes how many bytes the cache must copy, so that a refusal can name the room for all.
    pub(super) fn will_copy(&self, bytes: u64) {
        self.copied_bytes.set(bytes);
    }

    /// Ends the display of the progress. Returns whether a restart of the node would lose a file.
    pub(super) fn finish(self) -> bool {
        self.is_fragile.get()
    }

    /// Returns the folder's address, its parts and the number of its files.
    pub(super) async fn offer_folder(
        &self,
        args: &ShareArgs,
        mut tree: Tree,
        earlier: Option<&List>,
    ) -> Result<(DigestAddress, Vec<SharedPart>, usize), ExitError> {
        let (root, follows) = (&args.path, args.follow_links);
        let groups = tree.divide(earlier).map_err(unreadable)?;
        let paths = groups.iter().filter_map(|group| match &group.source {
            PartSource::File(path) => Some(path),
            PartSource::Pack | PartSource::Kept(_) => None,
        });
        if args.copy {
            let found = paths.clone().filter_map(|path| path.metadata().ok());
            self.will_copy(found.map(|it| it.len()).sum());
        }
        let offers = stream::iter(paths).map(|path| self.offer_file(path, follows, args.copy));
        let large: Vec<_> = offers.buffered(FILES_AT_ONCE).try_collect().await?;
        let mut large = large.into_iter();
        for group in &groups {
            let part = match group.source {
                PartSource::Kept(part) => {
                    self.meter.finish(tree.bytes_of(group));
                    part
                }
                PartSource::File(_) => part_of(&large.next().context("a file was not offered")?),
                PartSource::Pack => {
                    let pack =
                        temporary(|pack| tree.pack(group, &self.meter.follow(pack.try_clone()?)))?;
                    self.meter.finish(tree.bytes_of(group));
                    part_of(&self.offer(&pack, true, root).await?)
                }
            };
            tree.assign(group, part);
        }
        let (list, bytes) = tree.finish().map_err(unreadable)?;
        let file = temporary(|mut file| file.write_all(&bytes))?;
        let address = DigestAddress {
            is_folder: true,
            ..self.offer(&file, true, root).await?.address
        };
        let mut bases = earlier.map_or_default(|it| list.bases(it)).into_iter();
        let part = |part: &FileOrPack| SharedPart {
            address: address.part(part.digest),
            base: bases.next().flatten().map(|digest| address.part(digest)),
        };
        Ok((
            address,
            list.parts.iter().map(part).collect(),
            list.files.len(),
        ))
    }

    pub(super) async fn offer_file(
        &self,
        path: &Path,
        follows_link: bool,
        copy: bool,
    ) -> Result<OfferFileReply, ExitError> {
        let file = open_file(path, follows_link).map_err(unreadable)?;
        self.offer_followed(file, copy, path).await
    }

    /// Offers a file, and counts it in the progress.
    pub(super) async fn offer_followed(
        &self,
        file: File,
        copy: bool,
        path: &Path,
    ) -> Result<OfferFileReply, ExitError> {
        let file = self.meter.follow(file);
        // The node reads no file whose server a user may stall.
        let offered = if is_on_fuse(&file)? {
            let copy = temporary(|mut copy| io::copy(&mut &*file, &mut copy).map(drop))?;
            self.offer(&copy, true, path).await?
        } else {
            self.offer(&file, copy, path).await?
        };
        drop(file);
        self.meter.finish(offered.length);
        Ok(offered)
    }

    pub(super) async fn offer(
        &self,
        file: &File,
        copy: bool,
        path: &Path,
    ) -> Result<OfferFileReply, ExitError> {
        let mut request = OfferFile {
            key: self.key,
            copy,
            batch: Some(OfferBatch {
                id: self.batch_id,
                name: self.name.clone(),
                bytes: self.copied_bytes.get(),
                all_bytes: self.all_bytes,
            }),
            file: None,
        };
        let mut client = Client::connect(&self.steer.data_dir.socket()).await?;
        let mut offered = client.call_with(&request, Some(file)).await?;
        // A node of release 0.3.0 or earlier takes no batch.
        if offered
            .as_ref()
            .is_err_and(|it| it.message.contains("unknown field"))
        {
            request.batch = None;
            client = Client::connect(&self.steer.data_dir.socket()).await?;
            offered = client.call_with(&request, Some(file)).await?;
        }
        for note in offered.iter().flat_map(|it| &it.notes) {
            self.meter.note(note);
        }
        self.is_fragile
            .update(|it| it || offered.as_ref().is_ok_and(|it| !it.is_lasting));
        offered.map_err(|error| {
            let ExitError { exit, error } = refusal(error);
            ExitError::new(
                exit,
                error.context(format!("cannot share {}", path.display())),
            )
        })
    }
}

pub(super) const fn part_of(offered: &OfferFileReply) -> FileOrPack {
    FileOrPack {
        digest: offered.address.digest,
        length: offered.length,
    }
}

/// A nameless file with what `write` has written.
fn temporary(write: impl FnOnce(&File) -> io::Result<()>) -> Result<File, ExitError> {
    let advice = "cannot write a temporary file; name a folder with room in TMPDIR";
    let file = tempfile::tempfile().context(advice)?;
    match write(&file) {
        Ok(()) => Ok(file),
        Err(error) if dfnode_node::disk::is_full(error.kind()) => Err(ExitError::new(
            Exit::NoSpace,
            anyhow!(error).context(advice),
        )),
        Err(error) => Err(unreadable(error)),
    }
}

pub(super) fn unreadable(error: io::Error) -> ExitError {
    ExitError::new(Exit::Usage, error)
}
