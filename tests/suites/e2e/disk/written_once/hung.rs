//! A draft on a file system that does not answer the node.

use std::any::Any;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dfnode_node::control::{Client, SOCKET_NAME};
use dfnode_node::get::{GetEvent, GetRequest};
use dfnode_tests::wait::wait_until;
use fuser::{
    Config, FileHandle, FileType, Filesystem, Generation, INodeNo, LockOwner, ReplyAttr,
    ReplyEmpty, ReplyEntry, Request,
};

use super::super::power::mount;
use super::{expect_outcome, on_one_disk};

/// A folder in which every name is the same empty file.
struct Hung {
    /// The node's threads, in `/proc`.
    threads: PathBuf,
    unanswered: Arc<Mutex<Vec<Box<dyn Any + Send>>>>,
}

impl Hung {
    fn answer<R: Any + Send>(&self, request: &Request, reply: R, answer: impl FnOnce(R)) {
        if self.threads.join(request.pid().to_string()).exists() {
            self.unanswered.lock().unwrap().push(Box::new(reply));
        } else {
            answer(reply);
        }
    }
}

fn attributes(number: u64) -> fuser::FileAttr {
    let kind = if number == 1 {
        FileType::Directory
    } else {
        FileType::RegularFile
    };
    mount::empty_attributes(number, kind)
}

impl Filesystem for Hung {
    fn lookup(&self, _: &Request, _: INodeNo, _: &OsStr, reply: ReplyEntry) {
        reply.entry(&Duration::ZERO, &attributes(2), Generation(0));
    }

    fn getattr(&self, request: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        self.answer(request, reply, |reply| {
            reply.attr(&Duration::ZERO, &attributes(ino.0));
        });
    }

    fn flush(&self, request: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        self.answer(request, reply, ReplyEmpty::ok);
    }
}

#[test]
fn a_hung_file_system_stalls_nothing() {
    on_one_disk(|scene| {
        mount::make_device();
        let (at, unanswered) = (scene.node.host().dir().join("hung"), Arc::default());
        fs::create_dir(&at).unwrap();
        let node = scene.node.process().pid().as_raw_nonzero();
        let hung = Hung {
            threads: format!("/proc/{node}/task").into(),
            unanswered: Arc::clone(&unanswered),
        };
        let _mount = fuser::spawn_mount(hung, &at, &Config::default()).unwrap();
        let draft = File::open(at.join("draft")).unwrap();
        let download = async {
            let client = Client::connect(&scene.node.data().join(SOCKET_NAME)).await;
            let mut request = GetRequest::new(scene.url.parse().unwrap());
            request.local_limit = Some(60_000_000);
            let mut download = client.unwrap().get(request).await.unwrap();
            while let Some(event) = download.next().await {
                if matches!(event?, GetEvent::Started(_)) {
                    download.send_output(&draft).await;
                }
            }
            anyhow::Ok(download.take_placed())
        };
        let placed = tokio::runtime::Runtime::new().unwrap().block_on(download);
        wait_until("the node's close", || {
            !unanswered.lock().unwrap().is_empty()
        });
        // A thread that waits for a reply cannot even be killed.
        unanswered.lock().unwrap().clear();
        assert_eq!(placed.unwrap(), Some(Vec::new()));
        expect_outcome(&scene.node, "file-system");
    });
}
