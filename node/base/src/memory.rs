//! What the memory of the host allows, within the limits of this process's cgroups.

use std::path::Path;

/// Assumed if `/proc` does not tell.
const USUAL_BYTES: u64 = 1 << 30;
/// The parts that wait for their turn may take the usable memory divided by this.
const AHEAD_DIVISOR: u64 = 8;
/// The files whose sync waits may take the usable memory divided by this.
const UNSYNCED_DIVISOR: u64 = 4;
/// A file in flight holds a few blocks of up to 4 MiB, and a socket's buffers.
const BYTES_PER_FILE: u64 = 32 << 20;
const MIN_FILES: usize = 8;
/// Further files would only add tasks, because large ones are read over several connections each.
const MAX_FILES: usize = 64;

/// The memory for bytes that have come from sources before their turn.
pub fn read_ahead_bytes() -> u64 {
    usable_bytes() / AHEAD_DIVISOR
}

/// The memory for files whose sync waits. The kernel cannot free their pages quickly, and may kill a process instead.
#[doc(hidden)]
pub fn unsynced_bytes() -> u64 {
    usable_bytes() / UNSYNCED_DIVISOR
}

/// How many files a job or a volume transfers at once in the beginning.
///
/// A web server may allow only a few connections. It gets more files only while that raises the rate and none fails.
pub fn files_at_once(is_from_web: bool) -> usize {
    if is_from_web {
        return MIN_FILES;
    }
    let files = usize::try_from(usable_bytes() / BYTES_PER_FILE);
    files.unwrap_or(MAX_FILES).clamp(MIN_FILES, MAX_FILES)
}

fn usable_bytes() -> u64 {
    usable_in(&|path| std::fs::read_to_string(path).ok())
}

fn usable_in(read: &dyn Fn(&Path) -> Option<String>) -> u64 {
    let available = read(Path::new("/proc/meminfo")).and_then(|text| {
        let (_, rest) = text.split_once("MemAvailable:")?;
        let kib: u64 = rest.split_whitespace().next()?.parse().ok()?;
        kib.checked_mul(1024)
    });
    let mut least = available.unwrap_or(USUAL_BYTES);
    let groups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    for line in groups.lines() {
        let (mount, group, files): (_, _, &[_]) = if let Some(group) = line.strip_prefix("0::/") {
            ("/sys/fs/cgroup", group, &["memory.max", "memory.high"])
        } else if let Some((_, group)) = line.split_once(":memory:/") {
            ("/sys/fs/cgroup/memory", group, &["memory.limit_in_bytes"])
        } else {
            continue;
        };
        // A container may have its own group at the root of the mount.
        for group in Path::new(group).ancestors() {
            let folder = Path::new(mount).join(group);
            let limit = |file| {
                let limit: u64 = read(&folder.join(file))?.trim().parse().ok()?;
                let used = read(&folder.join("memory.stat")).and_then(|it| anonymous_bytes(&it));
                Some(limit.saturating_sub(used.unwrap_or(0)))
            };
            least = files.iter().filter_map(limit).fold(least, u64::min);
        }
    }
    least
}

/// What a cgroup uses beside the page cache.
fn anonymous_bytes(statistics: &str) -> Option<u64> {
    let mut pairs = statistics.lines().filter_map(|line| line.split_once(' '));
    let (_, bytes) = pairs.find(|(name, _)| matches!(*name, "anon" | "total_rss"))?;
    bytes.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_any_ancestor_counts() {
        for (groups, file, expected) in [
            ("0::/a/b", "a/b/memory.max", 512),
            ("0::/a/b", "a/memory.high", 512),
            ("0::/", "memory.max", 512),
            ("4:memory:/a\n0::/", "memory/memory.limit_in_bytes", 512),
            ("0::/a/b", "c/memory.max", 2048),
        ] {
            let read = |path: &Path| {
                let text = match path.to_str()? {
                    "/proc/meminfo" => "MemTotal: 9 kB\nMemAvailable:   2 kB\n",
                    "/proc/self/cgroup" => groups,
                    _ if path == Path::new("/sys/fs/cgroup").join(file) => "600\n",
                    _ if path.ends_with("memory.stat") => "file 7\nanon 88\n",
                    _ => "max\n",
                };
                Some(text.to_owned())
            };
            assert_eq!(usable_in(&read), expected, "{groups} {file}");
        }
    }
}
