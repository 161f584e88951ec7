//! A large file whose cache and outputs share an ext4 that no other test syncs.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::cluster::{Node, Options};
use crate::files::noise;
use crate::lab::{Lab, Shape, share_turn};
use crate::origin::Origin;
use crate::power::journal::Journal;
use crate::wait::wait_until;

pub(crate) const PROGRAMS: &[&str] = &["nginx", "mkfs.ext4", "python3"];
/// Just large enough to stay unsynced at first.
const LENGTH: usize = 68_000_000;
const NAME: &str = "file.iso";

/// The node on the first host of a lab, its disk and a published file.
pub(crate) struct OneDisk<'lab> {
    pub(crate) node: Node<'lab>,
    pub(crate) disk: Journal,
    origin: Origin,
    pub(crate) content: Vec<u8>,
    pub(crate) url: String,
}

impl<'lab> OneDisk<'lab> {
    pub(crate) fn start(lab: &'lab Lab) -> Self {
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

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.disk.path().join("outputs").join(name)
    }

    /// Empties the cache and deletes all outputs.
    pub(crate) fn reset(&self) {
        wait_until("the removal of the file", || {
            self.node.command(&["rm", &self.url]).output().unwrap();
            self.node.json("tasks").unwrap()[0].is_null()
        });
        for output in fs::read_dir(self.path("")).unwrap() {
            fs::remove_file(output.unwrap().path()).unwrap();
        }
    }

    /// Downloads the file to the output `name`, and checks its content.
    pub(crate) fn get(&self, name: &str) -> PathBuf {
        let out = self.path(name);
        self.node.get(&self.url, &out).run().expect_success("get");
        let is_right = fs::read(&out).unwrap() == self.content;
        assert!(is_right, "{name} is wrong:\n{}", self.node.log());
        out
    }
}

fn links(path: &Path) -> u64 {
    fs::metadata(path).unwrap().nlink()
}

#[test]
fn outputs_have_one_link_after_an_upgrade() {
    let Some(_turn) = share_turn(PROGRAMS) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let mut scene = OneDisk::start(&lab);
    assert_eq!(links(&scene.get("first")), 1);
    scene.node.process().signal(rustix::process::Signal::TERM);
    scene.node.process().wait();

    // Lend the cache file as ef1c14e does.
    let cache = fs::read_dir(scene.node.data().join("cache")).unwrap();
    let mut files = cache.map(|file| file.unwrap().path());
    let own = files.find(|file| file.file_name().unwrap().len() > 64);
    let (own, out) = (own.unwrap(), scene.path("out"));
    let lent = format!("lent.{}", own.extension().unwrap().display());
    fs::hard_link(&own, &out).unwrap();
    fs::rename(&own, own.with_extension(lent)).unwrap();

    scene.node.start_and_wait();
    assert_eq!(links(&out), 1);
    fs::write(&out, "edited").unwrap();
    scene.origin.forget();
    scene.get("second");
    assert!(scene.origin.copies(NAME).body_bytes < 100);
}
