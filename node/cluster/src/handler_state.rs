//! Gives each handler the one part that it names. Only the table of operations sees them all.

use std::sync::Arc;

use crate::jobs::Jobs;
use crate::members::Members;
use crate::parent::ChildContext;
use crate::record::RecordStore;
use crate::shares::Shares;
use crate::view::View;
use crate::volumes::Volumes;

/// The parts that have handlers.
pub(crate) struct Parts {
    pub(crate) record: Arc<RecordStore>,
    pub(crate) jobs: Arc<Jobs>,
    pub(crate) shares: Arc<Shares>,
    pub(crate) view: Arc<View>,
    pub(crate) volumes: Arc<Volumes>,
    pub(crate) children: ChildContext,
}

/// The first argument of a handler.
pub(crate) trait Part: Send + Sync + 'static {
    fn of(parts: &Parts) -> Arc<Self>;
}

impl Part for Members {
    fn of(parts: &Parts) -> Arc<Self> {
        Arc::clone(&parts.record.members)
    }
}

impl Part for RecordStore {
    fn of(parts: &Parts) -> Arc<Self> {
        Arc::clone(&parts.record)
    }
}

impl Part for Jobs {
    fn of(parts: &Parts) -> Arc<Self> {
        Arc::clone(&parts.jobs)
    }
}

impl Part for Shares {
    fn of(parts: &Parts) -> Arc<Self> {
        Arc::clone(&parts.shares)
    }
}

impl Part for View {
    fn of(parts: &Parts) -> Arc<Self> {
        Arc::clone(&parts.view)
    }
}

impl Part for Volumes {
    fn of(parts: &Parts) -> Arc<Self> {
        Arc::clone(&parts.volumes)
    }
}
