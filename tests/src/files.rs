//! Contents to download, and their digests.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use dfnode_tracker::Rng;
use ring::digest::{Context, SHA256, digest};

/// `length` bytes that do not compress and differ with `seed`.
pub fn noise(seed: u64, length: usize) -> Vec<u8> {
    // blake3 is optimised in every build, and a loop here would not be.
    let mut bytes = vec![0; length];
    blake3::Hasher::new()
        .update(&seed.to_le_bytes())
        .finalize_xof()
        .fill(&mut bytes);
    bytes
}

/// Like [`noise`], in sixteen letters, so that compression halves it.
pub fn half_noise(seed: u64, length: usize) -> Vec<u8> {
    noise(seed, length)
        .into_iter()
        .map(|byte| b'a' + byte % 16)
        .collect()
}

/// `weights` after a step of training: 2 % of the 16-bit values, at random places, change in their lowest two bits.
pub fn retrained(weights: &[u8], seed: u64) -> Vec<u8> {
    let (mut rng, mut bytes, mut at) = (Rng::new(seed), weights.to_vec(), 0);
    loop {
        // The gaps between independent events have a geometric distribution.
        let [first, second, third, fourth, bits, ..] = rng.draw().to_le_bytes();
        let chance =
            (f64::from(u32::from_le_bytes([first, second, third, fourth])) + 1.0) / 2f64.powi(32);
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "from 0 to 1,100"
        )]
        let unchanged = chance.log(0.98) as usize;
        at += 2 * unchanged;
        let Some(low) = bytes.get_mut(at) else {
            return bytes;
        };
        *low ^= 1 + bits % 3;
        at += 2;
    }
}

/// The SHA-256 of `bytes`, in hex.
pub fn sha256(bytes: &[u8]) -> String {
    hex::encode(digest(&SHA256, bytes))
}

/// The SHA-256 of a file, or `None` when there is none.
pub fn sha256_of(path: &Path) -> Option<String> {
    let mut file = File::open(path).ok()?;
    let (mut hasher, mut buffer) = (Context::new(&SHA256), vec![0; 1 << 20]);
    loop {
        match file.read(&mut buffer).ok()? {
            0 => return Some(hex::encode(hasher.finish())),
            count => hasher.update(&buffer[..count]),
        }
    }
}

/// All that is at `root` and below: each path with its type and mode, and its digest or a link's target.
pub fn tree(root: &Path) -> BTreeMap<PathBuf, String> {
    let (mut left, mut all) = (vec![root.to_owned()], BTreeMap::new());
    while let Some(path) = left.pop() {
        let found = fs::symlink_metadata(&path).unwrap();
        if found.is_dir() {
            left.extend(fs::read_dir(&path).unwrap().map(|it| it.unwrap().path()));
        }
        let digest = found.is_file().then(|| sha256_of(&path));
        let what = format!(
            "{:o} {digest:?} {:?}",
            found.mode(),
            fs::read_link(&path).ok()
        );
        all.insert(path.strip_prefix(root).unwrap().to_owned(), what);
    }
    all
}
