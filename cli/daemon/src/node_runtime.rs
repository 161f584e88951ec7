//! The threads that a node runs on.

use std::io;
use std::thread::available_parallelism;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinHandle;

/// The maximum number of worker threads. This many move more bytes than the one event loop can direct.
const MAX_WORKERS: usize = 16;

fn processors() -> usize {
    available_parallelism().map_or(1, usize::from)
}

/// The number of threads that write the cache, each to another file: half as many as workers, and at least two.
pub(crate) fn store_writers() -> usize {
    (processors() / 4).clamp(2, MAX_WORKERS / 2)
}

/// Builds a node's runtime. It uses half of the processors and leaves the rest to the host's workload.
///
/// More threads are not always faster, because waking a thread takes time. But a single one often waits for its
/// processor while the other is idle, so two processors get two.
///
/// # Errors
///
/// If threads cannot be spawned.
pub fn of_node() -> io::Result<Runtime> {
    let processors = processors();
    Builder::new_multi_thread()
        .worker_threads((processors / 2).clamp(processors.min(2), MAX_WORKERS))
        .enable_all()
        .build()
}

/// A node's runtime that shuts down in the background, so that it can be dropped inside another runtime.
#[derive(Debug)]
pub struct NodeRuntime {
    handle: Handle,
    /// `None` only during drop.
    runtime: Option<Runtime>,
}

impl NodeRuntime {
    /// See [`of_node`].
    ///
    /// # Errors
    ///
    /// If threads cannot be spawned.
    pub fn of_node() -> io::Result<Self> {
        let runtime = of_node()?;
        Ok(Self {
            handle: runtime.handle().clone(),
            runtime: Some(runtime),
        })
    }

    /// Spawns `work` on this runtime.
    pub fn spawn<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.handle.spawn(work)
    }
}

impl Drop for NodeRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn threads_can_be_dropped_inside_a_runtime() {
        drop(NodeRuntime::of_node().unwrap());
    }
}
