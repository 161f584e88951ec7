//! The settings for reading sources.

use std::sync::Arc;

use dfnode_http::{HttpProxy, Routes};
use url::Url;

use crate::client::SourceSetupError;
use crate::request::timeouts::Patience;

/// How sources are read.
#[derive(Debug, Clone)]
pub struct SourceConfig {
    /// Additional trust roots in PEM. The system's roots are always trusted.
    pub cacert: Vec<Vec<u8>>,
    /// The upstream proxy. The library reads no proxy variables.
    pub proxy: Option<Url>,
    /// Hosts that are read without that proxy, written as in `no_proxy`. Invalid entries match nothing.
    pub direct: Vec<String>,
    /// Timeouts for sources.
    pub patience: Patience,
    /// The `User-Agent` sent if the caller sets none.
    pub user_agent: String,
}

impl Default for SourceConfig {
    fn default() -> Self {
        Self {
            cacert: Vec::new(),
            proxy: None,
            direct: Vec::new(),
            patience: Patience::default(),
            user_agent: concat!("dfnode/", env!("CARGO_PKG_VERSION")).to_owned(),
        }
    }
}

impl SourceConfig {
    #[doc(hidden)]
    pub fn routes(&self) -> Result<Arc<Routes>, SourceSetupError> {
        let proxy = self.proxy.as_ref().map(HttpProxy::new).transpose()?;
        let direct = self.direct.iter().filter_map(|rule| rule.parse().ok());
        Ok(Arc::new(Routes::new(
            proxy.clone(),
            proxy,
            direct.collect(),
        )))
    }
}
