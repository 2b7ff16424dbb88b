//! Transactions are not supported yet. Every command between MULTI and EXEC is rejected, because
//! libraries send them all at once, and they would otherwise be executed although MULTI failed.
//!
//! Some clients stop when MULTI is rejected, and continue with unrelated commands. These cannot be
//! distinguished from the transaction, so they are rejected too. The connection is then closed, and
//! the client opens a new one.

use std::time::{Duration, Instant};

use crate::ReplyError;
use crate::arguments::Arguments;

/// After MULTI, the connection is closed if the client is idle for this long between commands.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// The connection is closed at the first command that arrives this long after MULTI.
const LENGTH_MAX: Duration = Duration::from_secs(10);

/// The arrival time of a MULTI that the client has not ended yet, if there is one.
#[derive(Debug, Default)]
pub(crate) struct Transaction(Option<Instant>);

impl Transaction {
    /// Returns the error for a command that belongs to a transaction.
    pub(crate) fn refuse(&mut self, arguments: Arguments<'_>) -> Option<ReplyError> {
        if arguments.is(0, "MULTI") {
            self.0.get_or_insert_with(Instant::now);
            return Some(ReplyError::unknown_command(arguments));
        }
        let begun = self.0.take()?;
        if arguments.is(0, "RESET") || arguments.is(0, "QUIT") {
            return None;
        }
        if arguments.is(0, "EXEC") {
            return Some(ReplyError::TransactionAborted);
        }
        self.0 = (!arguments.is(0, "DISCARD")).then_some(begun);
        Some(ReplyError::InTransaction)
    }

    /// The idle time after which the connection is closed, if there is a limit.
    pub(crate) fn silence_max(&self) -> Option<Duration> {
        self.0.map(|_| SILENCE_MAX)
    }

    /// Whether the transaction has lasted so long that the connection must be closed.
    pub(crate) fn is_too_long(&self) -> bool {
        self.0.is_some_and(|begun| begun.elapsed() > LENGTH_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arguments::Words;

    fn refused(transaction: &mut Transaction, command: &str) -> Option<ReplyError> {
        let words: Vec<_> = command.split(' ').collect();
        transaction.refuse(Words::new(&words).arguments())
    }

    #[test]
    fn nothing_between_multi_and_exec_is_done_and_everything_after_it_is() {
        for end in ["EXEC", "discard", "RESET", "quit"] {
            let mut transaction = Transaction::default();
            assert_eq!(refused(&mut transaction, "SET a 1"), None);
            assert_eq!(transaction.silence_max(), None);
            let unknown = refused(&mut transaction, "multi");
            assert!(matches!(unknown, Some(ReplyError::UnknownCommand { .. })), "{unknown:?}");
            for command in ["SET a 1", "GET a", "MULTI", "DEL a"] {
                assert!(refused(&mut transaction, command).is_some(), "{command}");
                assert_eq!(transaction.silence_max(), Some(SILENCE_MAX));
            }
            refused(&mut transaction, end);
            assert_eq!(refused(&mut transaction, "SET a 1"), None, "after {end}");
            assert_eq!(transaction.silence_max(), None);
        }
    }

    #[test]
    fn a_transaction_that_lasts_too_long_ends_the_connection_and_is_not_done_either() {
        let begun = Instant::now().checked_sub(LENGTH_MAX * 2);
        let mut transaction = Transaction(Some(begun.expect("the machine runs for longer")));
        for command in ["SET a 1", "MULTI", "SET a 1"] {
            assert!(refused(&mut transaction, command).is_some(), "{command}");
            assert!(transaction.is_too_long(), "{command}");
        }
        assert_eq!(refused(&mut transaction, "EXEC"), Some(ReplyError::TransactionAborted));
        assert!(!transaction.is_too_long(), "it has ended");
    }
}
