//! Owns what the view keeps between questions.

use std::path::PathBuf;
use std::sync::Arc;

use dfnode_view::Names;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::cache::{LazyList, RecentQueries};
use super::clock_skew::ClockCheck;
use super::cpu_pressure::CpuPressureCheck;
use super::inventory::Inventory;
use super::names::NamesByTask;
use super::traffic_history::History;
use crate::context::Context;
use crate::jobs::Jobs;
use crate::members::Members;
use crate::record::RecordStore;

pub(crate) struct View {
    pub(crate) cx: Arc<Context>,
    pub(crate) members: Arc<Members>,
    pub(crate) record: Arc<RecordStore>,
    pub(super) jobs: Arc<Jobs>,
    pub(crate) data: PathBuf,
    pub(crate) history: History,
    pub(super) recent: RecentQueries,
    pub(super) clock: ClockCheck,
    pub(super) processor: CpuPressureCheck,
    /// The size and the free space of the cache's disk.
    pub(super) disk: LazyList<Option<(u64, u64)>>,
    /// The members that did not answer the last question for an overview, and when that was.
    pub(super) silent: Mutex<Option<(Instant, Names)>>,
    index: LazyList<NamesByTask>,
    pub(super) files: LazyList<Inventory>,
    pub(super) file_count: LazyList<u64>,
    /// Bounds the threads that make pages of content.
    pub(super) pages: Arc<Semaphore>,
}

impl View {
    /// Reads the history from the node's folder, and keeps it current.
    pub(crate) fn start(jobs: &Arc<Jobs>, data: PathBuf) -> Arc<Self> {
        let view = Arc::new(Self {
            cx: Arc::clone(&jobs.cx),
            members: Arc::clone(&jobs.members),
            record: Arc::clone(&jobs.record),
            jobs: Arc::clone(jobs),
            history: History::load(jobs.cx.node.clone(), &data),
            data,
            recent: RecentQueries::default(),
            clock: ClockCheck::default(),
            processor: CpuPressureCheck::default(),
            disk: LazyList::default(),
            silent: Mutex::default(),
            index: LazyList::default(),
            files: LazyList::default(),
            file_count: LazyList::default(),
            pages: Arc::new(Semaphore::new(2)),
        });
        let own = Arc::clone(&view);
        view.cx.spawn(async move { own.history.keep().await });
        let own = Arc::clone(&view);
        view.cx
            .spawn(async move { own.clock.keep(&own.members).await });
        let own = Arc::clone(&view);
        view.cx.spawn(async move { own.processor.keep().await });
        view
    }

    pub(super) async fn index(&self) -> Arc<NamesByTask> {
        let jobs = Arc::clone(&self.jobs);
        let make = async move { NamesByTask::read(&jobs).await };
        self.index.get(&self.cx, make).await
    }
}
