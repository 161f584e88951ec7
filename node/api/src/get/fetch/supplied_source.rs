//! The file or helper that a caller brings in the place of a server.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use dfnode_base::untrusted_fd::UntrustedFd;
use dfnode_source::caller_source::CallerSourceHandle;
use serde::{Deserialize, Serialize};

use super::Fetch;

/// The file or helper that a caller brings. Over the control socket, the node asks for the descriptor.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SuppliedSource {
    /// The program behind the descriptor, unless that is a file.
    helper: Option<PathBuf>,
    #[serde(skip)]
    descriptor: Option<Arc<UntrustedFd>>,
    /// The descriptor, once the node has checked it.
    #[serde(skip)]
    pub(super) supply: Option<CallerSourceHandle>,
    /// Why its content is not shared.
    #[serde(skip)]
    unshared: Option<String>,
}

impl Fetch {
    /// Passes the file of a `file://` URL, or else a socket on which the caller serves the program `helper`.
    #[doc(hidden)]
    #[must_use]
    pub fn with_descriptor(mut self, descriptor: UntrustedFd, helper: Option<PathBuf>) -> Self {
        self.supplied = Some(Box::new(SuppliedSource {
            helper,
            descriptor: Some(Arc::new(descriptor)),
            ..SuppliedSource::default()
        }));
        self
    }

    /// The caller's descriptor, if any.
    #[doc(hidden)]
    pub fn descriptor(&self) -> Option<&Arc<UntrustedFd>> {
        self.supplied.as_ref()?.descriptor.as_ref()
    }

    /// Whether the request came over the control socket, and its descriptor has yet to follow.
    #[doc(hidden)]
    pub fn lacks_descriptor(&self) -> bool {
        self.supplied.is_some() && self.descriptor().is_none()
    }

    /// The program behind the descriptor, if any.
    #[doc(hidden)]
    pub fn helper(&self) -> Option<&Path> {
        self.supplied.as_ref()?.helper.as_deref()
    }

    pub(crate) fn with_supply(
        mut self,
        supply: CallerSourceHandle,
        unshared: Option<String>,
    ) -> Self {
        let supplied = self.supplied.get_or_insert_default();
        (supplied.supply, supplied.unshared) = (Some(supply), unshared);
        self
    }

    /// Why the content of the caller's file or helper is not shared, if it is not.
    #[doc(hidden)]
    pub fn unshared(&self) -> Option<&str> {
        self.supplied.as_ref()?.unshared.as_deref()
    }
}
