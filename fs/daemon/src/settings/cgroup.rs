//! The memory limit of this process's cgroup, as a container or a systemd unit sets it.

use std::path::{Path, PathBuf};

/// cgroup v1 shows "no limit" as a number near 2^63.
const UNLIMITED_MIN: u64 = 1 << 62;

/// Half of the limit. The rest is for the program, the kernel's page cache and whatever else runs in the cgroup.
pub fn memory_budget() -> Option<u64> {
    let membership = std::fs::read_to_string("/proc/self/cgroup").ok()?;
    Some(memory_limit(&membership, |file| std::fs::read_to_string(file).ok())? / 2)
}

/// The lowest limit of the cgroup and its ancestors. `membership` is the text of `/proc/self/cgroup`.
/// `memory.high` counts as a limit, because the kernel stalls a process above it.
///
/// A container without a cgroup namespace sees the host's path, but has its own cgroup mounted as the root. The ancestors cover that.
pub fn memory_limit(membership: &str, read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let limit_files = |line: &str| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let (root, names): (&str, &[&str]) = match controllers {
            "" => ("/sys/fs/cgroup", &["memory.max", "memory.high"]),
            _ if controllers.split(',').any(|controller| controller == "memory") => ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"]),
            _ => return None,
        };
        let cgroups = Path::new(path.trim_start_matches('/')).ancestors();
        Some(cgroups.flat_map(|cgroup| names.iter().map(move |name| Path::new(root).join(cgroup).join(name))).collect::<Vec<PathBuf>>())
    };
    let limits = membership.lines().filter_map(limit_files).flatten().filter_map(|file| read(&file)?.trim().parse().ok());
    limits.filter(|limit| *limit < UNLIMITED_MIN).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(membership: &str, files: &[(&str, &str)]) -> Option<u64> {
        memory_limit(membership, |path| {
            files.iter().find(|file| Path::new("/sys/fs/cgroup").join(file.0) == path).map(|file| file.1.into())
        })
    }

    #[test]
    fn the_lowest_limit_of_either_cgroup_version_applies() {
        assert_eq!(limit("0::/a/b\n", &[("a/b/memory.max", "max\n"), ("a/memory.max", "500\n"), ("memory.max", "900\n")]), Some(500));
        assert_eq!(limit("0::/\n", &[("memory.max", "max\n")]), None);
        assert_eq!(limit("5:cpu:/x\n4:memory:/docker/1\n0::/\n", &[("memory/memory.limit_in_bytes", "700\n")]), Some(700));
        assert_eq!(limit("4:memory:/\n", &[("memory/memory.limit_in_bytes", "9223372036854771712\n")]), None);
    }

    #[test]
    fn the_throttling_threshold_is_a_limit() {
        assert_eq!(limit("0::/a/b\n", &[("a/b/memory.max", "900\n"), ("a/b/memory.high", "max\n"), ("a/memory.high", "500\n")]), Some(500));
        assert_eq!(limit("0::/a\n", &[("a/memory.max", "400\n"), ("a/memory.high", "500\n")]), Some(400));
    }
}
