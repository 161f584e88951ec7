//! Downloads one file of a shared folder.

use std::fs;
use std::sync::Arc;

use anyhow::{Context as _, anyhow};
use dfnode_base::blocking::spawn_blocking;
use dfnode_content::safe_output_path::Destination;
use dfnode_content::share::{File, List};
use dfnode_node::get::{CacheFile, Fetch, GetSummary, Started};
use dfnode_source::share::DigestAddress;

use super::{VersionDownload, read_list};
use crate::exit::{Exit, ExitError};
use crate::get::output::{Output, hold, is_stdout};
use crate::get::session::{Session, unwritable};
use crate::get::share::is_output_a_folder;
use crate::print;

impl VersionDownload<'_> {
    /// Like [`Self::run`], for a `file` of `list`.
    pub(super) async fn one_file(
        mut self,
        list: &List,
        file: &File,
        destination: &Destination,
        previous: Option<DigestAddress>,
    ) -> Result<Option<(usize, usize)>, ExitError> {
        let named = &destination.path;
        let is_folder = is_output_a_folder(self.args);
        let name = self.inside.file_name().filter(|_| is_folder);
        let below = name.map(|it| Destination::new(named.join(it), 1));
        let destination = below.as_ref().unwrap_or(destination);
        self.report.output = destination.path.display().to_string();
        let (flags, path) = (&self.args.folder, &destination.path);
        let is_filtered = !flags.include.is_empty() || !flags.exclude.is_empty();
        if flags.recursive || is_filtered || (!is_stdout(path) && path.is_dir()) {
            return Err(ExitError::usage(
                "this is one file of a share; give -o the name of a file, not of a folder, and no flag for folders",
            ));
        }
        if flags.dry_run {
            return print::line(path.display()).map(|_| None);
        }
        self.progress.show_total(Some(file.length));
        let part = self.address.part(list.parts[file.part].digest);
        if file.is_packed() {
            self.unpack(part, file, destination).await?;
        } else {
            let mut base = None;
            if let Some(previous) = previous {
                let reading = read_list(self.shared, self.request(previous, None), previous);
                base = reading.await.ok().and_then(|it| list.bases(&it)[file.part]);
            }
            let request = self.request(part, base.map(|digest| part.part(digest)));
            self.fetch(request, destination).await?;
            self.report.verified(part.content().digest.to_string());
        }
        Ok(Some((1, 0)))
    }

    async fn fetch(&mut self, request: Fetch, destination: &Destination) -> Result<(), ExitError> {
        let mut session = Session::new(
            self.shared,
            request,
            &destination.path,
            self.progress.part(),
        );
        Box::pin(session.run_locked(destination)).await?;
        self.report.add(&session.end(&Ok(Exit::Ok)).0);
        Ok(())
    }

    /// Downloads only the file's range of its pack. The pack's digest cannot verify that, so the bytes wait in a temporary
    /// file until they have matched the list.
    async fn unpack(
        &mut self,
        pack: DigestAddress,
        file: &File,
        destination: &Destination,
    ) -> Result<(), ExitError> {
        let stop = self.shared.stop.clone();
        let output = match hold(destination).map_err(unwritable)? {
            Some(held) => Output::of_held(held, None, stop),
            None => Output::open(&destination.path, None, stop),
        };
        let mut output = output.map_err(unwritable)?;
        // The download keeps this file's mode, so other users cannot read it.
        let draft = tempfile::NamedTempFile::new().context("cannot make a file in TMPDIR")?;
        if let Some(last) = file.length.checked_sub(1) {
            let mut request = self.request(pack, None);
            request.range = Some((file.offset, Some(file.offset + last)));
            self.fetch(request, &Destination::new(draft.path().to_owned(), 0))
                .await?;
        }
        let content = fs::File::open(draft.path())?;
        let digest = blake3::Hasher::new().update_reader(&content)?.finalize();
        if !file.has_hash(&digest) {
            let what = anyhow!("the file does not match the folder's list");
            return Err(ExitError::new(Exit::DigestMismatch, what));
        }
        self.report
            .verified(pack.part(digest.into()).content().digest.to_string());
        let started = Started {
            id: String::new(),
            task: pack.task(),
            version: pack.content().version(),
            length: Some(file.length),
            file: CacheFile(Arc::new(content)),
        };
        let summary = GetSummary {
            bytes: file.length,
            ..GetSummary::default()
        };
        let copy = move || {
            output
                .start(&started)
                .and_then(|()| output.finish(&summary))
        };
        spawn_blocking(copy).await?.map(drop).map_err(unwritable)
    }
}
