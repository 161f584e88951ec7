//! What an operation is, who may ask for it, and how it travels.

use std::sync::Arc;

use dfnode_api::principal::{Principal, Right};
use dfnode_base::untrusted_fd::UntrustedFd;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A request to a node that has one reply.
pub trait Operation: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// The name under which the request travels.
    const NAME: &'static str;
    /// The right that it requires.
    const RIGHT: Right;
    /// The reply.
    type Reply: Serialize + DeserializeOwned + Send + 'static;

    /// The place of an open file that travels with the request, over the control socket alone.
    #[doc(hidden)]
    fn file(&mut self) -> Option<&mut Option<Arc<UntrustedFd>>> {
        None
    }
}

/// Decides whether `who` may ask for the operation `O`.
///
/// # Errors
///
/// [`OpErrorKind::Forbidden`], with a message that says who may.
pub fn may<O: Operation>(who: Principal) -> Result<(), OpError> {
    require(who, O::RIGHT)
}

pub(super) fn require(who: Principal, right: Right) -> Result<(), OpError> {
    if who.has(right) {
        return Ok(());
    }
    let message = format!("only {} may do this", right.holders());
    Err(OpError::new(OpErrorKind::Forbidden, message))
}

/// The request of any operation, as it travels over the control socket and between peers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Call {
    pub(crate) name: String,
    pub(crate) request: Value,
    #[serde(skip)]
    pub(crate) file: Option<Arc<UntrustedFd>>,
}

impl Call {
    pub(crate) fn of<O: Operation>(request: &O) -> Result<Self, OpError> {
        Ok(Self {
            name: O::NAME.to_owned(),
            request: serde_json::to_value(request)?,
            file: None,
        })
    }
}

/// Why an operation has no reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
#[non_exhaustive]
pub struct OpError {
    /// What the caller can do about it.
    pub kind: OpErrorKind,
    /// A message for the user.
    pub message: String,
}

/// The kinds of [`OpError`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum OpErrorKind {
    /// The principal lacks the right. Nothing was done.
    Forbidden,
    /// The node's release does not know the operation. Nothing was done.
    TooOld,
    /// Another node did not answer in time. It may have acted.
    Silent,
    /// Any other failure, which the message describes.
    #[serde(other)]
    Failed,
}

impl OpError {
    pub(crate) fn new(kind: OpErrorKind, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { kind, message }
    }

    /// Creates an error of the kind [`OpErrorKind::Failed`].
    pub fn failed(message: impl Into<String>) -> Self {
        Self::new(OpErrorKind::Failed, message)
    }

    /// Creates an error of the kind [`OpErrorKind::Forbidden`].
    pub fn forbidden(message: impl Into<String>) -> Self {
        Self::new(OpErrorKind::Forbidden, message)
    }

    pub(crate) fn too_old(name: &str) -> Self {
        let message = format!("the node is too old for `{name}`; upgrade and restart it");
        Self::new(OpErrorKind::TooOld, message)
    }

    /// The error of a handler whose owner is gone.
    #[doc(hidden)]
    pub fn stopping() -> Self {
        Self::failed("the node is stopping")
    }
}

impl From<serde_json::Error> for OpError {
    fn from(error: serde_json::Error) -> Self {
        Self::failed(format!("the request or its reply is malformed: {error}"))
    }
}
