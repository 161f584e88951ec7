//! Lists folders as the user of a command: through the node or a helper, or on this host.

use anyhow::anyhow;
use dfnode_base::blocking::spawn_blocking;
use dfnode_content::{Selection, SourceAccessor, file_scheme};
use dfnode_node::get::{Fetch, GetError};
use dfnode_node::ops::{InspectFile, Inspection, ListFolder, Page, ResolveStale, StaleResolution};
use dfnode_source::caller_source::FILE_SCHEME;
use dfnode_source::hubs::HubPath;
use dfnode_source::{Pause, Redacted};
use tokio::time::sleep;
use url::Url;

use crate::exit::ExitError;
use crate::get::context::CommandContext;
use crate::get::progress::pause_message;
use crate::get::request::preparer::unreadable;
use crate::get::retry::RetryBudget;
use crate::print;
use crate::value_parsers::helper_of;

/// A command's access to one folder.
pub(in crate::get) struct FolderLister<'a> {
    pub(in crate::get) shared: &'a CommandContext,
    /// The request for the folder.
    pub(in crate::get) base: &'a Fetch,
    pub(in crate::get) selection: &'a Selection,
    /// The paths in it that cannot be read.
    pub(in crate::get) missing: Vec<(String, ExitError)>,
    /// Whether the cluster has answered for the source.
    pub(in crate::get) is_unconfirmed: bool,
    /// Why it has answered with this version.
    pub(in crate::get) meaning: Option<StaleResolution>,
}

impl SourceAccessor for FolderLister<'_> {
    type Error = ExitError;

    fn failed(&self, _: String, error: GetError) -> ExitError {
        // The source of an endless listing has not failed, so that has another exit code.
        if let GetError::SourceFailed { what } = error {
            return anyhow!(what).into();
        }
        error.into()
    }

    fn request(&self, _: &Url) -> Result<Fetch, ExitError> {
        Ok(self.base.clone())
    }

    async fn page(
        &mut self,
        path: &str,
        request: Fetch,
        cursor: Option<String>,
    ) -> Result<Option<Page>, ExitError> {
        let page = if request.url.scheme() == FILE_SCHEME {
            self.local_page(request.url.clone()).await
        } else {
            Box::pin(page(self.shared, request, cursor)).await
        };
        match page {
            Ok(mut page) => {
                if page.is_unconfirmed() {
                    self.is_unconfirmed = true;
                    let folder = Redacted(&self.base.url);
                    print::note(format!(
                        "the source of {folder} is down or busy; using the last listing that the cluster knows"
                    ));
                    if path.is_empty()
                        && let Some((selected, meaning)) =
                            Box::pin(recall(self.shared, self.base, self.selection)).await
                    {
                        print::note(&meaning);
                        page = selected;
                        self.meaning = Some(meaning);
                    }
                }
                Ok(Some(page))
            }
            Err(failure) if path.is_empty() => {
                let what = format!("cannot list {}", Redacted(&self.base.url));
                Err(ExitError::new(failure.exit, failure.error.context(what)))
            }
            Err(failure) => {
                self.missing.push((path.to_owned(), failure));
                Ok(None)
            }
        }
    }
}

impl FolderLister<'_> {
    async fn local_page(&mut self, url: Url) -> Result<Page, ExitError> {
        let top = self.base.url.clone();
        let list = move || {
            let listed = file_scheme::real_path(&top).and_then(|top| file_scheme::list(&url, &top));
            listed.map_err(|error| unreadable(error, &url))
        };
        let (page, left_out) = spawn_blocking(list).await??;
        for (path, why) in left_out {
            if self.selection.takes(&path, &self.base.url) {
                self.missing.push((path, anyhow!(why).into()));
            }
        }
        Ok(page)
    }
}

/// Asks the node what a folder or a hub's file means while its source is down. An older node cannot tell.
pub(in crate::get) async fn recall(
    shared: &CommandContext,
    request: &Fetch,
    selection: &Selection,
) -> Option<(Page, StaleResolution)> {
    let opened = shared.preparer.open(request.clone()).await.ok()?;
    let node_request = ResolveStale {
        request: opened.request.clone(),
        filters: selection.filters(),
    };
    Box::pin(shared.finder.lock().await.run(&node_request))
        .await
        .ok()?
        .ok()?
}

/// Has the node ask the source about a file. It fails only if a download would fail too, and otherwise may not know.
pub(in crate::get) async fn inspect(
    shared: &CommandContext,
    request: Fetch,
) -> Result<Option<Inspection>, ExitError> {
    let opened = shared.preparer.open(request).await?;
    if opened.request.descriptor().is_some() {
        return Ok(None);
    }
    let node_request = InspectFile {
        request: opened.request.clone(),
    };
    let reply = Box::pin(shared.finder.lock().await.run(&node_request)).await?;
    match reply {
        Ok(Ok(found)) => Ok(Some(found)),
        Ok(Err(
            error @ (GetError::Usage { .. }
            | GetError::NotFound
            | GetError::Cluster { .. }
            | GetError::SourceRefused {
                status: 401 | 403 | 410 | 451,
            }),
        )) => Err(shared.explain(&opened, error.into()).await),
        // The cluster may stand in for a source that fails, and an older node cannot ask.
        Ok(Err(_)) | Err(_) => Ok(None),
    }
}

/// Has the node or a helper list a page.
pub(in crate::get) async fn page(
    shared: &CommandContext,
    request: Fetch,
    cursor: Option<String>,
) -> Result<Page, ExitError> {
    page_after(shared, request, cursor, 0).await
}

/// Like [`page`], as if so many `pauses` had been waited out already.
pub(in crate::get) async fn page_after(
    shared: &CommandContext,
    request: Fetch,
    cursor: Option<String>,
    pauses: u32,
) -> Result<Page, ExitError> {
    if let Some(helper) = helper_of(&request.url) {
        return Ok(helper.list(&request.url).await.map_err(GetError::from)?);
    }
    let mut retries = RetryBudget::after_pauses(pauses);
    loop {
        let opened = shared.preparer.open(request.clone()).await?;
        let mut node_request = ListFolder {
            request: opened.request.clone(),
            cursor: cursor.clone(),
        };
        // The node cannot tell the user of a pause, so it leaves a long one to this process.
        node_request.request.timeout = HubPath::of(&request.url).map(|_| Pause::SHORT);
        let listed = Box::pin(shared.finder.lock().await.run(&node_request)).await?;
        let failure = match listed? {
            Ok(page) => return Ok(page),
            Err(error) => ExitError::from(error),
        };
        let verdict = retries.after_failure(shared, (&request.url, &opened), failure, false);
        if let Some(pause) = verdict.await? {
            if !shared.is_quiet {
                print::note(pause_message(pause));
            }
            sleep(pause.length).await;
        }
    }
}
