//! Saves how to find the cluster, so that a restarted node can rejoin without `--join` or mDNS.
//!
//! The file has a section for each recent cluster, newest first, because a run with `--open` or another key must not
//! erase the way back. A section is a line `cluster ID`, lines `join TARGET`, and one line per member's address. The
//! first release writes only addresses and skips all other lines.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use dfnode_base::private_file;

use super::JoinTarget;
use crate::cluster_key::{ClusterKeys, Token};

/// The name of the file in the data folder.
pub const MEMBERS_FILE: &str = "members";
/// Addresses kept per cluster. A few members suffice to find all others.
pub const MAX_REMEMBERED: usize = 256;
/// Join targets kept per cluster.
const MAX_TARGETS: usize = 8;
/// How many of this node's latest clusters are kept.
const MAX_CLUSTERS: usize = 4;

const HEADER: &str = "dfnode members 1";
const MAX_FILE_BYTES: u64 = 64 * 1024;

/// The contents of the file, as seen by a node of one cluster.
#[derive(Debug, Clone)]
pub struct Remembered {
    path: PathBuf,
    ours: SavedCluster,
    others: Vec<SavedCluster>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct SavedCluster {
    cluster: String,
    targets: Vec<JoinTarget>,
    addrs: Vec<SocketAddr>,
}

impl Remembered {
    /// Reads the file. A missing or damaged one counts as empty.
    pub fn load(data: &Path, keys: &ClusterKeys) -> Self {
        let path = data.join(MEMBERS_FILE);
        let mut others = read(&path).unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(path = %path.display(), %error, "cannot read the saved members; ignoring them");
            }
            Vec::new()
        });
        let is_ours =
            |section: &SavedCluster| keys.accepted().any(|key| id(key) == section.cluster);
        let found = others.iter().position(is_ours);
        let ours = SavedCluster {
            cluster: id(keys.current()),
            ..found.map_or_default(|at| others.remove(at))
        };
        others.truncate(MAX_CLUSTERS - 1);
        Self { path, ours, others }
    }

    /// The addresses of this cluster's members, or else those of the last cluster, whose key may have been replaced.
    pub fn addrs(&self) -> Vec<SocketAddr> {
        let known = self.sections().find(|section| !section.addrs.is_empty());
        known.map_or_default(|known| known.addrs.clone())
    }

    /// The targets through which the node joined this cluster.
    pub fn targets(&self) -> &[JoinTarget] {
        &self.ours.targets
    }

    /// Records the current targets and members. Returns whether there is anything new to save.
    ///
    /// Empty lists replace nothing. Targets that have led to no member are kept only if no member is remembered.
    pub fn update(
        &mut self,
        targets: &[JoinTarget],
        addrs: impl Iterator<Item = SocketAddr>,
    ) -> bool {
        let before = self.ours.clone();
        let addrs: Vec<_> = addrs.take(MAX_REMEMBERED).collect();
        if !targets.is_empty() && (!addrs.is_empty() || self.addrs().is_empty()) {
            self.ours.targets = targets.iter().take(MAX_TARGETS).cloned().collect();
        }
        if !addrs.is_empty() {
            self.ours.addrs = addrs;
        }
        self.ours != before
    }

    /// Writes the file. Blocking.
    ///
    /// # Errors
    /// If it cannot be written. It is then unchanged.
    pub fn save(&self) -> io::Result<()> {
        let mut lines = vec![HEADER.to_owned()];
        for section in self.sections() {
            lines.push(format!("cluster {}", section.cluster));
            lines.extend(
                section
                    .targets
                    .iter()
                    .map(|target| format!("join {target}")),
            );
            lines.extend(section.addrs.iter().map(ToString::to_string));
        }
        private_file::replace(&self.path, (lines.join("\n") + "\n").as_bytes())
    }

    fn sections(&self) -> impl Iterator<Item = &SavedCluster> {
        std::iter::once(&self.ours).chain(&self.others)
    }
}

/// Returns the saved addresses of all clusters, newest first. A missing or damaged file counts as empty.
pub fn load(data: &Path) -> Vec<SocketAddr> {
    let sections = read(&data.join(MEMBERS_FILE)).unwrap_or_default();
    let addrs = sections.into_iter().flat_map(|section| section.addrs);
    addrs.take(MAX_REMEMBERED).collect()
}

/// Replaces the file with the first [`MAX_REMEMBERED`] of `addrs`, which a node of any cluster then tries. Blocking.
///
/// # Errors
///
/// If the file cannot be written. It is then unchanged.
pub fn save(data: &Path, addrs: &[SocketAddr]) -> io::Result<()> {
    let mut lines = vec![HEADER.to_owned()];
    lines.extend(addrs.iter().take(MAX_REMEMBERED).map(ToString::to_string));
    let text = lines.join("\n") + "\n";
    private_file::replace(&data.join(MEMBERS_FILE), text.as_bytes())
}

/// Names a cluster without revealing its key.
fn id(key: &Token) -> String {
    hex::encode(&key.derive("dfnode 1 remembered cluster")[..8])
}

fn read(path: &Path) -> io::Result<Vec<SavedCluster>> {
    let text = private_file::read(path, MAX_FILE_BYTES)?;
    let mut lines = text.lines();
    if lines.next() != Some(HEADER) {
        return Err(io::Error::other("the format is unknown"));
    }
    let (mut sections, mut section) = (Vec::new(), SavedCluster::default());
    for line in lines {
        if let Some(cluster) = line.strip_prefix("cluster ") {
            sections.push(std::mem::take(&mut section));
            cluster.clone_into(&mut section.cluster);
        } else if let Some(target) = line.strip_prefix("join ") {
            section.targets.extend(target.parse::<JoinTarget>());
        } else if section.addrs.len() < MAX_REMEMBERED {
            section.addrs.extend(line.parse::<SocketAddr>());
        }
    }
    sections.push(section);
    sections.retain(|section| *section != SavedCluster::default());
    Ok(sections)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addrs(ports: std::ops::RangeInclusive<u16>) -> Vec<SocketAddr> {
        ports
            .rev()
            .map(|port| ([10, 0, 0, 1], port).into())
            .collect()
    }

    fn save(data: &Path, keys: &ClusterKeys, target: &str, addrs: Vec<SocketAddr>) {
        let mut remembered = Remembered::load(data, keys);
        if remembered.update(&[target.parse().unwrap()], addrs.into_iter()) {
            remembered.save().unwrap();
        }
    }

    #[test]
    fn members_survive_other_clusters_typos_and_rotation() {
        let data = tempfile::tempdir().unwrap();
        let keys = ClusterKeys::new(Token::generate());
        save(data.path(), &keys, "seed", addrs(1..=300));
        save(data.path(), &ClusterKeys::open(), "other", addrs(7..=7));
        save(data.path(), &keys, "typo", Vec::new());
        let rotated = ClusterKeys::new(Token::generate()).with_previous(keys.current().clone());
        let remembered = Remembered::load(data.path(), &rotated);
        assert_eq!(remembered.addrs(), addrs(1..=300)[..MAX_REMEMBERED]);
        assert_eq!(remembered.targets(), ["seed".parse().unwrap()]);
    }

    #[test]
    fn damaged_lines_and_files_are_skipped() {
        let data = tempfile::tempdir().unwrap();
        let loaded = |bytes: &[u8]| {
            std::fs::write(data.path().join(MEMBERS_FILE), bytes).unwrap();
            Remembered::load(data.path(), &ClusterKeys::open()).addrs()
        };
        let first_release = b"dfnode members 1\n10.0.0.1:2\nrubbish\n10.0.0.1:1\n";
        assert_eq!(loaded(first_release), addrs(1..=2));
        assert_eq!(loaded(b"\xff\xfe"), []);
        assert_eq!(loaded(b"10.0.0.1:1\n"), []);
    }
}
