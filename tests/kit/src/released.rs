//! A data folder written by commit 1520573, for compatibility tests.
//!
//! The index and the keys are the original files. The cached files consist of numbered lines and are regenerated; the
//! signed digests in the index verify that they match the originals.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

/// The origin of the files' URLs.
pub const SOURCE: &str = "http://127.0.0.1:18080";
/// The node that the folder belongs to.
pub const PEER: &str = "a87912d4fa2cbeb0688263cfde5ab5f0f59d9e04553a9cb044bfd945139fbc54";

/// A file in the cache.
#[derive(Clone, Copy, Debug)]
pub struct Cached {
    /// Its path at [`SOURCE`].
    pub path: &'static str,
    /// Its length there.
    pub length: usize,
    /// The length of the stored prefix.
    pub stored: usize,
    /// The name of the file that holds it.
    file: &'static str,
}

/// The cached files. The last one needs a password.
pub const CACHED: [Cached; 6] = [
    Cached {
        path: "/one",
        length: 1,
        stored: 1,
        file: "f42f689daf885d032322969cf7dd2c4f3366dab767ae3a7596150dc2a16e7268.0",
    },
    Cached {
        path: "/small",
        length: 4096,
        stored: 4096,
        file: "6d3433391c7ed9b3cbce229af7e8d9f39a3f376ae7cac01ca8a064fb812ae930.1",
    },
    Cached {
        path: "/five",
        length: 5_000_001,
        stored: 5_000_001,
        file: "fa9f5de5eabb1046ecee550849caf6190ddab5354314ceb25f1d60c299f25023.2",
    },
    Cached {
        path: "/empty",
        length: 0,
        stored: 0,
        file: "6754f705f4addf4526eadb82b65a852bde19082736177b39c695f96d04a41998.3",
    },
    Cached {
        path: "/part",
        length: 9_000_000,
        stored: 129 * 32_768,
        file: "b78051336006155fb22b4149849118c6561f385b123842019c25fe8a0bf88da3.5",
    },
    Cached {
        path: "/private/mine",
        length: 300_000,
        stored: 300_000,
        file: "9c905b5faa31b6e32aa16a50cc3d4a2cb62472cd8ed6d04c3407dbf4bce8aa36.4",
    },
];

impl Cached {
    /// The bytes that the source gave: `NAME 00000000`, `NAME 00000001` and so on, cut to the length.
    pub fn content(&self) -> Vec<u8> {
        if self.length == 1 {
            return b"x".to_vec();
        }
        let name = self.path.trim_start_matches('/');
        let lines = (0..).flat_map(|number| format!("{name} {number:08}\n").into_bytes());
        lines.take(self.length).collect()
    }

    /// The first 64 digits of the file's name: the task's id.
    pub fn task(&self) -> &'static str {
        &self.file[..64]
    }
}

/// Makes the data folder in `data`.
pub fn write_to(data: &Path) {
    let cache = data.join("cache");
    fs::create_dir_all(&cache).unwrap();
    fs::write(
        cache.join("index.redb"),
        include_bytes!("../1520573/index.redb"),
    )
    .unwrap();
    for (name, bytes) in [
        ("node.key", &include_bytes!("../1520573/node.key")[..]),
        ("cluster.key", include_bytes!("../1520573/cluster.key")),
        ("generation", include_bytes!("../1520573/generation")),
    ] {
        fs::write(data.join(name), bytes).unwrap();
        fs::set_permissions(data.join(name), fs::Permissions::from_mode(0o600)).unwrap();
    }
    for cached in CACHED {
        fs::write(cache.join(cached.file), &cached.content()[..cached.stored]).unwrap();
    }
}
