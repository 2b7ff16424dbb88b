//! Network and mount namespaces, which only some processes see.

use std::ffi::OsStr;
use std::io::{self, BufRead, BufReader};
use std::process::{Command, Stdio};

use super::running::Process;

/// Namespaces of their own, kept by a process that does nothing else.
#[derive(Debug)]
pub struct Namespace {
    holder: Process,
    enter: Vec<String>,
}

impl Namespace {
    /// Makes namespaces by these arguments of `unshare`, runs a command of the shell in them, and
    /// enters them later by these arguments of `nsenter`.
    ///
    /// # Errors
    /// If that is not allowed, or the command fails.
    pub fn new(make: &[&str], set_up: &str, enter: &[&str]) -> io::Result<Self> {
        let mut command = Command::new("unshare");
        command.args(make).args(["sh", "-c", &format!("{set_up} && echo up && exec cat")]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut holder = Process::start(&mut command)?;
        let mut line = String::new();
        if let Some(said) = holder.pipes().stdout.take() {
            BufReader::new(said).read_line(&mut line)?;
        }
        if line != "up\n" {
            return Err(io::Error::other(format!(
                "`unshare {}` is not allowed here",
                make.join(" ")
            )));
        }
        Ok(Self { holder, enter: enter.iter().map(|&argument| argument.to_owned()).collect() })
    }

    /// The process that keeps them.
    pub fn id(&self) -> String {
        self.holder.id().to_string()
    }

    /// A command that runs there.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new("nsenter");
        command.args(&self.enter).args(["--target", &self.id()]).arg(program);
        command
    }
}
