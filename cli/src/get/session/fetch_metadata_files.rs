//! Reads the small files that describe a download: a checksum file, or a shared folder's list.

use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::anyhow;
use dfnode_base::blocking::spawn_blocking;
use dfnode_node::get::{Fetch, GetEvent, SourcePolicy};
use url::Url;

use super::{Session, interrupted, next_event};
use crate::checksum::Checksum;
use crate::exit::{Exit, ExitError};
use crate::get::checksums::file::{MAX_SUMS_BYTES, find};
use crate::get::checksums::location::{self, ChecksumLocation};
use crate::get::node::DownloadError;
use crate::get::output::PipeFromNode;
use crate::get::output::default_name::unescape;
use crate::get::retry::RetryBudget;

impl Session<'_> {
    /// Looks up the expected digest in the checksum file.
    pub(super) async fn find_digest(
        &mut self,
        sums: ChecksumLocation,
    ) -> Result<Checksum, ExitError> {
        let (url, path) = match sums {
            ChecksumLocation::Local(path) => return self.local_digest(&path).await,
            ChecksumLocation::Remote(url) => return self.remote_digest(&url).await,
            ChecksumLocation::Either(url, path) => (url, path),
        };
        let name = path.display();
        match self.remote_digest(&url).await {
            Err(failure) if !matches!(failure.exit, Exit::Interrupted | Exit::Timeout) => {
                self.progress
                    .note(&format!("{:#}; using the local file {name}", failure.error));
                self.local_digest(&path).await
            }
            found => found.inspect(|_| {
                self.progress.note(&format!(
                    "using the source's {name}; for the local file, write --digest-from ./{name}"
                ));
            }),
        }
    }

    async fn local_digest(&self, path: &Path) -> Result<Checksum, ExitError> {
        let owned = path.to_owned();
        // The file may be a pipe that blocks.
        let reading = spawn_blocking(move || location::read(&owned));
        let read = self
            .stop
            .run_until_cancelled(reading)
            .await
            .ok_or_else(interrupted)??;
        let text = read.map_err(|error| ExitError::new(Exit::Usage, error))?;
        look_up(&text, &path.to_string_lossy(), &self.request.url)
    }

    async fn remote_digest(&mut self, sums: &Url) -> Result<Checksum, ExitError> {
        let mut request = self.remaining_request()?.with_url(sums.clone());
        // An earlier checksum would reject a good file that has just been released.
        if request.source != SourcePolicy::Never {
            request.max_age = request.max_age.or(Some(Duration::ZERO));
        }
        let read = self.read_small(request, MAX_SUMS_BYTES).await;
        let text = read.map_err(|ExitError { exit, error }| {
            let what = format!("cannot download the checksum file {}", sums.path());
            ExitError::new(exit, error.context(what))
        })?;
        look_up(&text, &unescape(sums.path()), &self.request.url)
    }

    /// Returns the first `limit` bytes of a file, and one more if it has more.
    pub(in crate::get) async fn read_small(
        &mut self,
        mut request: Fetch,
        limit: u64,
    ) -> Result<Vec<u8>, ExitError> {
        request.pipe = true;
        // The file may never end.
        request.range = Some((0, Some(limit)));
        let mut opened = self.open(request.clone()).await?;
        let mut download = self.unless_stopped_begin(&opened.request).await?;
        let (mut file, mut piped, mut retries) = (None, None, RetryBudget::default());
        let stop = self.stop.clone();
        let bytes = loop {
            let event = tokio::select! {
                biased;
                () = stop.cancelled() => return Err(interrupted()),
                event = next_event(&mut download, &request.url, &self.progress) => event,
            };
            match event {
                Ok(GetEvent::Started(started)) => {
                    piped = PipeFromNode::of(&started.file, 0).map(|pipe| (pipe, Vec::<u8>::new()));
                    file = Some(started.file);
                }
                Ok(GetEvent::Restarted) => file = None,
                Ok(GetEvent::Progress(progress)) => {
                    if let Some((mut pipe, mut text)) = piped.take() {
                        let stop = stop.clone();
                        let read = spawn_blocking(move || {
                            let read = pipe.read_to(progress.contiguous, &stop, |_, bytes| {
                                text.write_all(bytes)
                            });
                            read.map(|()| (pipe, text))
                        });
                        piped = Some(read.await??);
                    }
                }
                Ok(GetEvent::Done(summary)) => break summary.bytes,
                Err(DownloadError::Failed(error)) => {
                    let asked = (&request.url, &opened);
                    let verdict = retries.after_failure(self.shared, asked, error.into(), false);
                    self.wait_out(verdict.await?).await?;
                    opened = self.open(request.clone()).await?;
                    download = self.unless_stopped_begin(&opened.request).await?;
                }
                Err(DownloadError::Lost(error)) => {
                    retries.after_loss(error).await?;
                    download = self.unless_stopped_begin(&opened.request).await?;
                }
            }
        };
        if let Some((_, text)) = piped {
            return Ok(text);
        }
        let mut text = vec![0; usize::try_from(bytes.min(limit + 1))?];
        if let Some(file) = file {
            file.0.read_exact_at(&mut text, 0)?;
        }
        Ok(text)
    }
}

/// Finds the digest of the file at `url` in `text`, the checksum file named `sums`.
fn look_up(text: &[u8], sums: &str, url: &Url) -> Result<Checksum, ExitError> {
    find(text, sums, &unescape(url.path())).map_err(|error| {
        let error = anyhow!(error).context("cannot use the checksum file");
        ExitError::new(Exit::Other, error)
    })
}
