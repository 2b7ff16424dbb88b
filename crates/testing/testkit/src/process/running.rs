//! A child process that is killed when it is dropped.

use std::io;
use std::process::{Child, Command, ExitStatus};
use std::thread::park_timeout;
use std::time::{Duration, Instant};

use rustix::process::{
    Pid, Resource, Rlimit, Signal, WaitId, WaitIdOptions, kill_process, prlimit, waitid,
};

/// How often a process is looked at that is to end.
const POLL_EVERY: Duration = Duration::from_millis(5);

/// A process. It is killed when this is dropped.
#[derive(Debug)]
pub struct Process(Child);

impl Process {
    /// Starts a command.
    ///
    /// # Errors
    /// If there is no such program, or the system refuses.
    pub fn start(command: &mut Command) -> io::Result<Self> {
        command.spawn().map(Self)
    }

    /// Its standard input, output and error, as far as they are piped.
    pub const fn pipes(&mut self) -> &mut Child {
        &mut self.0
    }

    /// Its number.
    pub fn id(&self) -> u32 {
        self.0.id()
    }

    /// Sends a signal.
    ///
    /// # Errors
    /// If it has ended.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        Ok(kill_process(Pid::from_child(&self.0), signal)?)
    }

    /// Waits until the process has stopped or exited, without reaping it.
    pub(super) fn wait_until_stopped(&self) -> io::Result<()> {
        let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        waitid(WaitId::Pid(Pid::from_child(&self.0)), options)?;
        Ok(())
    }

    /// Lowers its limit on open files.
    ///
    /// # Errors
    /// If it has exited.
    pub fn limit_open_files(&self, files: u64) -> io::Result<()> {
        let limit = Rlimit { current: Some(files), maximum: Some(files) };
        prlimit(Some(Pid::from_child(&self.0)), Resource::Nofile, limit)?;
        Ok(())
    }

    /// How it ended, if it has.
    ///
    /// # Errors
    /// If the system does not say.
    pub fn ended(&mut self) -> io::Result<Option<ExitStatus>> {
        self.0.try_wait()
    }

    /// Waits until it has ended; `None` if it runs still.
    ///
    /// # Errors
    /// If the system does not say.
    pub fn wait(&mut self, within: Duration) -> io::Result<Option<ExitStatus>> {
        let start = Instant::now();
        loop {
            let ended = self.ended()?;
            if ended.is_some() || start.elapsed() > within {
                return Ok(ended);
            }
            park_timeout(POLL_EVERY);
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
