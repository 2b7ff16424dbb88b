//! The memory use and file descriptor limits of processes.

use std::{fs, io};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The most resident memory that a process has had, in bytes.
///
/// # Errors
/// If it has exited.
pub fn peak_resident_bytes(process_id: u32) -> io::Result<usize> {
    let status = fs::read_to_string(format!("/proc/{process_id}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
    let kibibytes = line.and_then(|number| number.trim().parse::<usize>().ok());
    kibibytes
        .map(|kibibytes| kibibytes << 10)
        .ok_or_else(|| io::Error::other("the process has exited"))
}

/// Restarts the measurement of [`peak_resident_bytes`].
///
/// # Errors
/// If the process has exited.
pub fn reset_peak_resident_bytes(process_id: u32) -> io::Result<()> {
    fs::write(format!("/proc/{process_id}/clear_refs"), "5")
}

/// Raises this process's limit on open files as far as it may.
pub fn allow_many_files() {
    let limit = getrlimit(Resource::Nofile);
    let raised = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
    raised.expect("a process may raise its soft limit");
}
