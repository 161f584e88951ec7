//! Gives each handler the one part that it names. Only the table of operations sees them all.

use std::sync::Arc;

use crate::child_clusters::ChildContext;
use crate::jobs::Jobs;
use crate::members::Members;
use crate::record::RecordStore;
use crate::shares::PendingShares;
use crate::view::View;
use crate::volumes::Volumes;

/// The parts that have handlers.
pub(crate) struct HandlerState {
    pub(crate) record: Arc<RecordStore>,
    pub(crate) jobs: Arc<Jobs>,
    pub(crate) shares: Arc<PendingShares>,
    pub(crate) view: Arc<View>,
    pub(crate) volumes: Arc<Volumes>,
    pub(crate) children: ChildContext,
}

/// The first argument of a handler.
pub(crate) trait FromHandlerState: Send + Sync + 'static {
    fn of(parts: &HandlerState) -> Arc<Self>;
}

impl FromHandlerState for Members {
    fn of(parts: &HandlerState) -> Arc<Self> {
        Arc::clone(&parts.record.members)
    }
}

impl FromHandlerState for RecordStore {
    fn of(parts: &HandlerState) -> Arc<Self> {
        Arc::clone(&parts.record)
    }
}

impl FromHandlerState for Jobs {
    fn of(parts: &HandlerState) -> Arc<Self> {
        Arc::clone(&parts.jobs)
    }
}

impl FromHandlerState for PendingShares {
    fn of(parts: &HandlerState) -> Arc<Self> {
        Arc::clone(&parts.shares)
    }
}

impl FromHandlerState for View {
    fn of(parts: &HandlerState) -> Arc<Self> {
        Arc::clone(&parts.view)
    }
}

impl FromHandlerState for Volumes {
    fn of(parts: &HandlerState) -> Arc<Self> {
        Arc::clone(&parts.volumes)
    }
}
