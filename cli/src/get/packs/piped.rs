//! Collects a pack that the node sends through a pipe, because its cache has no room.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use dfnode_base::blocking::spawn_blocking;
use dfnode_node::get::CacheFile;
use rustix::fs::{MemfdFlags, memfd_create};
use tokio_util::sync::CancellationToken;

use crate::get::output::PipeFromNode;

/// A pipe, and the file in memory that receives its bytes.
#[derive(Debug)]
pub(in crate::get) struct PipedPack {
    pipe: PipeFromNode,
    memory: Arc<File>,
    /// How many bytes have arrived.
    pub(in crate::get) length: u64,
}

impl PipedPack {
    /// If `file` is a pipe, puts the file in memory in its place.
    pub(in crate::get) fn replace(file: &mut CacheFile) -> io::Result<Option<Self>> {
        let Some(pipe) = PipeFromNode::of(file, 0) else {
            return Ok(None);
        };
        let memory = Arc::new(File::from(memfd_create("pack", MemfdFlags::CLOEXEC)?));
        *file = CacheFile(Arc::clone(&memory));
        Ok(Some(Self {
            pipe,
            memory,
            length: 0,
        }))
    }

    /// Reads up to byte `end`, or until the node closes the pipe.
    pub(in crate::get) async fn read_to(
        mut self,
        end: u64,
        stop: CancellationToken,
    ) -> io::Result<Self> {
        let read = move || -> io::Result<Self> {
            self.pipe.read_to(end, &stop, |at, bytes| {
                self.length = at + bytes.len() as u64;
                self.memory.write_all_at(bytes, at)
            })?;
            Ok(self)
        };
        spawn_blocking(read).await.map_err(io::Error::other)?
    }
}
