//! The relation between the memory budget, resident memory, and the limit of a container.

use std::fs;
use std::path::Path;

/// Resident memory that a node may use beyond one and a half times its budget, in bytes: its code,
/// its threads, and the minimum sizes of the pools for requests and queries.
pub const OVERHEAD_BYTES: usize = 384 << 20;

/// The most resident memory of a node with this budget, in bytes. docs/operate.md lists what very
/// large values add.
#[must_use]
pub const fn resident_bytes_max(budget_bytes: usize) -> usize {
    budget_bytes.saturating_add(budget_bytes / 2).saturating_add(OVERHEAD_BYTES)
}

/// The largest budget, in whole mebibytes, that keeps resident memory within `limit_bytes`.
#[must_use]
pub const fn largest_within(limit_bytes: usize) -> usize {
    (limit_bytes.saturating_sub(OVERHEAD_BYTES) / 3 * 2) >> 20 << 20
}

/// The budget for a machine with this much memory, in whole mebibytes: a quarter of it, but
/// `preferred_bytes` if that is more and fits. The page cache needs the rest.
#[must_use]
pub fn for_machine(machine_bytes: usize, preferred_bytes: usize) -> usize {
    ((machine_bytes / 4) >> 20 << 20).max(preferred_bytes).min(largest_within(machine_bytes))
}

/// The memory of the machine, or the limit of this process's control group if that is lower, in
/// bytes.
#[must_use]
pub fn machine_bytes() -> Option<usize> {
    let total = fs::read_to_string("/proc/meminfo").ok().and_then(|text| total_bytes(&text));
    total.into_iter().chain(cgroup_limit_bytes()).min()
}

fn total_bytes(meminfo: &str) -> Option<usize> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    line.strip_suffix("kB")?.trim().parse::<usize>().ok()?.checked_mul(1 << 10)
}

/// The lowest memory limit of this process's control group and its ancestors, in bytes.
#[must_use]
pub fn cgroup_limit_bytes() -> Option<usize> {
    let memberships = fs::read_to_string("/proc/self/cgroup").ok()?;
    lowest_limit(&memberships, Path::new("/sys/fs/cgroup"))
}

/// In a container the group's own directory is often mounted as the root, so that its path does not
/// exist. Visiting all ancestors covers that case too.
fn lowest_limit(memberships: &str, root: &Path) -> Option<usize> {
    let limits = memberships.lines().filter_map(|line| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        let groups = Path::new(group.trim_start_matches('/')).ancestors();
        if controllers.is_empty() {
            groups.filter_map(|group| limit_in_v2(&root.join(group))).min()
        } else if controllers.split(',').any(|controller| controller == "memory") {
            groups.filter_map(|group| limit_in_v1(&root.join("memory").join(group))).min()
        } else {
            None
        }
    });
    limits.min()
}

/// A process is not killed above `memory.high`, but the kernel slows it down severely.
fn limit_in_v2(group: &Path) -> Option<usize> {
    ["memory.max", "memory.high"].iter().filter_map(|name| number_in(&group.join(name))).min()
}

/// The statistics include the limits of ancestors that are outside a container's mount.
fn limit_in_v1(group: &Path) -> Option<usize> {
    let statistics = fs::read_to_string(group.join("memory.stat")).unwrap_or_default();
    let inherited = statistics
        .lines()
        .find_map(|line| line.strip_prefix("hierarchical_memory_limit ")?.parse::<usize>().ok());
    number_in(&group.join("memory.limit_in_bytes")).into_iter().chain(inherited).min()
}

fn number_in(file: &Path) -> Option<usize> {
    fs::read_to_string(file).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(memberships: &str, files: &[(&str, &str)]) -> Option<usize> {
        let root = tempfile::tempdir().expect("a directory");
        for (path, content) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().expect("a parent")).expect("created");
            fs::write(path, content).expect("written");
        }
        lowest_limit(memberships, root.path())
    }

    #[test]
    fn the_lowest_limit_of_a_group_and_its_ancestors_applies() {
        let files = [("a/b/memory.max", "max\n"), ("a/memory.max", "512\n"), ("memory.max", "900")];
        assert_eq!(limit("0::/a/b\n", &files), Some(512));
        assert_eq!(limit("0::/a/b\n", &files[..1]), None);
        assert_eq!(limit("0::/\n", &files), Some(900));
    }

    #[test]
    fn a_container_on_cgroup_v1_finds_its_limit_at_the_root() {
        let memberships = "5:cpu,cpuacct:/docker/1\n4:memory:/docker/1\n0::/\n";
        assert_eq!(limit(memberships, &[("memory/memory.limit_in_bytes", "256\n")]), Some(256));
    }

    #[test]
    fn a_throttling_limit_and_the_limit_of_a_hidden_parent_apply() {
        let files = [("a/memory.max", "max\n"), ("a/memory.high", "300\n")];
        assert_eq!(limit("0::/a\n", &files), Some(300));
        let files = [
            ("memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ("memory/memory.stat", "cache 7\nhierarchical_memory_limit 400\n"),
        ];
        assert_eq!(limit("4:memory:/task/1\n", &files), Some(400));
    }

    #[test]
    fn a_large_machine_gives_a_quarter_and_a_small_one_what_fits() {
        let of_mebibytes = |machine: usize| for_machine(machine << 20, 1 << 30) >> 20;
        assert_eq!([1_024, 2_048, 4_096, 65_536].map(of_mebibytes), [426, 1_024, 1_024, 16_384]);
        assert_eq!(total_bytes("MemTotal:       2048 kB\nMemFree: 1 kB\n"), Some(2 << 20));
    }

    #[test]
    fn the_largest_budget_fits_its_limit() {
        for limit in [512 << 20, 1 << 30, 1_000_000_007] {
            let budget = largest_within(limit);
            assert!(resident_bytes_max(budget) <= limit);
            assert!(resident_bytes_max(budget + (1 << 20)) > limit);
        }
        assert_eq!(largest_within(100 << 20), 0);
    }
}
