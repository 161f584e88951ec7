//! Web servers, whose folders are listed by their index pages.

use dfnode_tracker::SourceFailure;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use url::Url;

use crate::backend::{Backend, FolderEntry, ListError, Pages};
use crate::http::Endpoint;
use crate::{index_page, sign};

pub(super) struct Web;

impl Backend for Web {
    fn schemes(&self) -> &'static [&'static str] {
        &["http", "https"]
    }

    fn resolve(&self, url: &Url) -> Result<Endpoint, SourceFailure> {
        Ok(Endpoint {
            url: url.clone(),
            sign: sign::with_header,
        })
    }

    fn list<'a>(
        &'a self,
        folder: &'a Url,
        pages: &'a dyn Pages,
    ) -> BoxFuture<'a, Result<Vec<FolderEntry>, ListError>> {
        async move {
            let links = index_page::entries(folder, &pages.read(folder).await?).into_iter();
            Ok(links.map(|(name, url)| FolderEntry { name, url }).collect())
        }
        .boxed()
    }
}
