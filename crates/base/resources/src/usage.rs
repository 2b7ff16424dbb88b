//! The resources that a process uses, according to Linux's `/proc`.

use std::fs;
use std::path::Path;
use std::time::Duration;

/// The unit of the times in `/proc`, which is the same on x86-64 and ARM.
const TICK_MILLIS: u64 = 10;
/// Positions among the fields that follow the program's name in `stat`.
const USER_TIME_FIELD: usize = 11;
const KERNEL_TIME_FIELD: usize = 12;
const START_TIME_FIELD: usize = 19;

/// The resource usage of a process. A value is `None` if it cannot be read, for example because
/// `/proc` is not mounted or the process has no free file descriptor.
#[derive(Debug, Clone, Copy)]
pub struct ProcessUsage {
    /// The processor time of all threads, in user and kernel mode.
    pub processor_time: Option<Duration>,
    /// Resident memory, in bytes.
    pub resident_bytes: Option<u64>,
    /// The size of the address space, in bytes.
    pub virtual_bytes: Option<u64>,
    /// The number of threads.
    pub threads: Option<u64>,
    /// The number of open file descriptors.
    pub descriptors: Option<u64>,
    /// When the process started, in seconds since 1970.
    pub started_at_seconds: Option<u64>,
}

impl ProcessUsage {
    /// Reads the usage of this process. The time that this takes grows with its open files.
    #[must_use]
    pub fn own() -> Self {
        let usage = Self::read(Path::new("/proc/self"));
        // The listing includes its own descriptor.
        Self { descriptors: usage.descriptors.map(|count| count.saturating_sub(1)), ..usage }
    }

    /// Reads the processor time of this process in user mode, and that in kernel mode.
    #[must_use]
    pub fn own_processor_times() -> Option<(Duration, Duration)> {
        let stat = fs::read_to_string("/proc/self/stat").ok()?;
        time_in(&stat, USER_TIME_FIELD).zip(time_in(&stat, KERNEL_TIME_FIELD))
    }

    /// Reads the resident memory of this process, in bytes.
    #[must_use]
    pub fn own_resident_bytes() -> Option<u64> {
        let status = fs::read_to_string("/proc/self/status").ok()?;
        number_after(&status, "VmRSS:").map(|kibibytes| kibibytes << 10)
    }

    /// Reads the usage of another process.
    #[must_use]
    pub fn of(process_id: u32) -> Self {
        Self::read(&Path::new("/proc").join(process_id.to_string()))
    }

    fn read(directory: &Path) -> Self {
        let file = |name| fs::read_to_string(directory.join(name)).unwrap_or_default();
        let (status, stat) = (file("status"), file("stat"));
        let bytes = |label| number_after(&status, label).map(|kibibytes| kibibytes << 10);
        let times = [USER_TIME_FIELD, KERNEL_TIME_FIELD].map(|field| time_in(&stat, field));
        let booted = number_after(&file("../stat"), "btime");
        let started = booted.zip(time_in(&stat, START_TIME_FIELD));
        Self {
            processor_time: times.into_iter().sum(),
            resident_bytes: bytes("VmRSS:"),
            virtual_bytes: bytes("VmSize:"),
            threads: number_after(&status, "Threads:"),
            descriptors: fs::read_dir(directory.join("fd")).ok().map(|open| open.count() as u64),
            started_at_seconds: started.map(|(booted, since)| booted + since.as_secs()),
        }
    }
}

fn number_after(text: &str, label: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(label)?.split_whitespace().next()?.parse().ok())
}

fn time_in(stat: &str, field: usize) -> Option<Duration> {
    // The program's name is in parentheses, and may itself contain spaces and parentheses.
    let (_, fields) = stat.rsplit_once(')')?;
    let ticks: u64 = fields.split_whitespace().nth(field)?.parse().ok()?;
    Some(Duration::from_millis(ticks * TICK_MILLIS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_times_do_not_depend_on_the_name_of_the_program() {
        let stat = "7 (a) b (c) S 1 7 7 0 -1 4194304 81 0 0 0 3 4 0 0 20 0 9 0 12345 5750784 222";
        let fields = [USER_TIME_FIELD, KERNEL_TIME_FIELD, START_TIME_FIELD];
        let expected = [30, 40, 123_450].map(|millis| Some(Duration::from_millis(millis)));
        assert_eq!(fields.map(|field| time_in(stat, field)), expected);
        assert_eq!(time_in("", USER_TIME_FIELD), None);
    }
}
