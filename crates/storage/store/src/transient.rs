//! Operating system errors that go away without any repair of the data.
//!
//! They are recognized by their text, because that is all that RocksDB reports of them, and all
//! that one node reports to another.

use std::io;
use std::sync::LazyLock;

use rustix::io::Errno;

pub(crate) const FREE_SPACE: &str = "free some space, and writes resume automatically";
pub(crate) const FREE_QUOTA: &str =
    "free some space or raise the quota, and writes resume automatically";
pub(crate) const WAIT: &str = "the node retries automatically; check the system if this persists";
const RAISE_PROCESS_LIMIT: &str = "close idle connections or raise the limit on open files \
    (ulimit -n, or LimitNOFILE with systemd), and the node recovers automatically";
const RAISE_SYSTEM_LIMIT: &str = "close files in other processes or raise the system's limit on \
    open files (fs.file-max), and the node recovers automatically";
const FREE_MEMORY: &str = "free some memory on the machine, and the node recovers automatically";

/// Texts of transient errors, each with its remedy.
static REMEDIES: LazyLock<Vec<(String, &str)>> = LazyLock::new(|| {
    vec![
        (text_of(Errno::NOSPC), FREE_SPACE),
        (text_of(Errno::DQUOT), FREE_QUOTA),
        // Before the next one, whose text is a prefix of this one's.
        (text_of(Errno::NFILE), RAISE_SYSTEM_LIMIT),
        (text_of(Errno::MFILE), RAISE_PROCESS_LIMIT),
        (text_of(Errno::NOMEM), FREE_MEMORY),
        (text_of(Errno::NOBUFS), FREE_MEMORY),
        (text_of(Errno::AGAIN), WAIT),
        (text_of(Errno::INTR), WAIT),
        (text_of(Errno::BUSY), WAIT),
        (text_of(Errno::TIMEDOUT), WAIT),
        // RocksDB's echo of an earlier error on the same file. Resuming fails if that was fatal.
        ("Writer has previous error".to_owned(), WAIT),
    ]
});

/// Returns the remedy for an operator, if an error message names a transient cause.
#[must_use]
pub fn transient_remedy(message: &str) -> Option<&'static str> {
    REMEDIES.iter().find(|(text, _)| message.contains(text)).map(|(_, remedy)| *remedy)
}

/// Whether a [`transient_reason`](crate::StoreError::transient_reason) stands for a full disk or
/// quota. The answer does not depend on how the error or its remedy is worded.
#[must_use]
pub fn is_out_of_space(reason: &str) -> bool {
    [FREE_SPACE, FREE_QUOTA].iter().any(|remedy| reason.ends_with(remedy))
}

/// The C library's text for an error number.
fn text_of(errno: Errno) -> String {
    let text = io::Error::from(errno).to_string();
    text.split(" (os error").next().unwrap_or(&text).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::StoreError;

    #[test]
    fn shortages_are_transient_and_faults_of_the_disk_are_not() {
        let table = [
            (Errno::NOSPC, Some(FREE_SPACE)),
            (Errno::DQUOT, Some(FREE_QUOTA)),
            (Errno::MFILE, Some(RAISE_PROCESS_LIMIT)),
            (Errno::NFILE, Some(RAISE_SYSTEM_LIMIT)),
            (Errno::NOMEM, Some(FREE_MEMORY)),
            (Errno::AGAIN, Some(WAIT)),
            (Errno::IO, None),
            (Errno::ROFS, None),
            (Errno::ACCESS, None),
            (Errno::NOENT, None),
        ];
        for (errno, remedy) in table {
            let error = StoreError::from_io(&errno.into(), "write");
            assert_eq!(error.is_transient(), remedy.is_some(), "{error}");
            let reason = error.transient_reason().unwrap_or_default();
            assert_eq!(is_out_of_space(&reason), [Errno::NOSPC, Errno::DQUOT].contains(&errno));
            assert_eq!(transient_remedy(&error.to_string()), remedy, "{error}");
        }
    }
}
