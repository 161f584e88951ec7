//! The seam at which a node asks the holders of a pin for a version whose place another has taken.

use std::fmt::Debug;
use std::pin::Pin;
use std::time::Duration;

use dfnode_tracker::{TaskId, VersionId};
use serde::{Deserialize, Serialize};

/// The versions of a file that would do.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct WantedVersion {
    /// The file.
    pub task: TaskId,
    /// No other version would do.
    pub only: Option<VersionId>,
    /// This version would not do.
    pub except: Option<VersionId>,
    /// The source must have confirmed it less than this long ago.
    pub max_age: Option<Duration>,
    /// Whether a private version would do.
    pub may_be_private: bool,
}

impl WantedVersion {
    /// The same versions, once `span` has passed.
    #[must_use]
    pub fn after(self, span: Duration) -> Self {
        let max_age = self.max_age.map(|age| age.saturating_add(span));
        Self { max_age, ..self }
    }

    /// Whether a version would do.
    pub fn accepts(
        &self,
        OfferedVersion { version, age }: OfferedVersion,
        is_public: bool,
    ) -> bool {
        self.only.is_none_or(|only| only == version)
            && self.except != Some(version)
            && self.max_age.is_none_or(|max_age| age < max_age)
            && (is_public || self.may_be_private)
    }
}

/// A version that can be fetched under its own id.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct OfferedVersion {
    /// The version.
    pub version: VersionId,
    /// How long ago the source last confirmed it.
    pub age: Duration,
}

impl OfferedVersion {
    /// The same offer, once `span` has passed.
    #[must_use]
    pub const fn after(self, span: Duration) -> Self {
        let age = self.age.saturating_add(span);
        Self { age, ..self }
    }
}

/// Knows the hosts that hold each pin.
pub trait Holders: Debug + Send + Sync {
    /// Whether a pin or preheat has this file.
    fn is_listed(&self, task: TaskId) -> bool;

    /// Whether a pin that was made within this `time` has got the file from its source without credentials.
    fn has_public_pin(&self, task: TaskId, time: Duration) -> bool;

    /// Has one of them offer the version that it holds. The wanted age counts from the call, and the offered one from
    /// the return.
    fn ask(
        &self,
        wanted: WantedVersion,
    ) -> Pin<Box<dyn Future<Output = Option<OfferedVersion>> + Send + '_>>;
}
