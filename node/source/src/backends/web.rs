//! Web servers.

use dfnode_tracker::SourceFailure;
use url::Url;

use crate::backend::Backend;
use crate::http::Endpoint;
use crate::sign;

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
}
