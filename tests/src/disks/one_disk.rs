//! A large file whose cache and outputs share an ext4 that no other test syncs.

use std::fs;
use std::path::PathBuf;

use crate::cluster::{Node, Options};
use crate::disks::journal::Journal;
use crate::files::noise;
use crate::lab::Lab;
use crate::servers::origin::Origin;
use crate::wait::wait_until;

pub const PROGRAMS: &[&str] = &["nginx", "mkfs.ext4", "python3", "curl"];
/// Just large enough to be written once, whoever may open it.
const LENGTH: usize = 68_000_000;
pub const NAME: &str = "file.iso";

/// The node on the first host of a lab, its disk and a published file.
pub struct OneDisk<'lab> {
    pub node: Node<'lab>,
    pub disk: Journal,
    pub origin: Origin,
    pub content: Vec<u8>,
    pub url: String,
}

impl<'lab> OneDisk<'lab> {
    pub fn start(lab: &'lab Lab) -> Self {
        let (origin, content) = (Origin::start(lab.source()), noise(71, LENGTH));
        origin.publish(NAME, &content);
        let mut node = Node::new(&lab.hosts()[0], Options::default());
        node.set_env("DFNODE_CACHE_SIZE", "500M");
        let disk = Journal::mount(&lab.dir().join("disk.img"), node.data());
        fs::create_dir(disk.path().join("outputs")).unwrap();
        node.start_and_wait();
        disk.write_back();
        let url = origin.url(NAME);
        Self {
            node,
            disk,
            origin,
            content,
            url,
        }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.disk.path().join("outputs").join(name)
    }

    /// Empties the cache and deletes all outputs.
    pub fn reset(&self) {
        wait_until("the removal of the file", || {
            self.node.command(&["rm", &self.url]).output().unwrap();
            self.node.json("tasks").unwrap()[0].is_null()
        });
        for output in fs::read_dir(self.path("")).unwrap() {
            fs::remove_file(output.unwrap().path()).unwrap();
        }
    }

    /// Downloads the file to the output `name`, and checks its content.
    pub fn get(&self, name: &str) -> PathBuf {
        let out = self.path(name);
        self.node.get(&self.url, &out).run().expect_success("get");
        let is_right = fs::read(&out).unwrap() == self.content;
        assert!(is_right, "{name} is wrong:\n{}", self.node.log());
        out
    }
}
