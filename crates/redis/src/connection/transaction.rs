//! There are no transactions yet. What a client sends between MULTI and EXEC is refused as a whole:
//! libraries send all of it at once, and would have every command done though MULTI was refused.
//!
//! Some clients stop at the refusal of MULTI, and go on with other things. Nobody can tell these
//! from a part of the transaction, so they are not done either: the connection ends, and the client
//! begins another one.

use std::time::{Duration, Instant};

use crate::ReplyError;
use crate::arguments::Arguments;

/// The connection ends when the client sends nothing for this long and no command is on its way,
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// or with the first command that comes this long after MULTI.
const LENGTH_MAX: Duration = Duration::from_secs(10);

/// When the MULTI came that a connection has not ended yet, if there is one.
#[derive(Debug, Default)]
pub(crate) struct Transaction(Option<Instant>);

impl Transaction {
    /// Why a command is not done, if it belongs to a transaction.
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

    /// How long the client may be silent, if not for ever.
    pub(crate) fn silence_max(&self) -> Option<Duration> {
        self.0.map(|_| SILENCE_MAX)
    }

    /// Whether it has lasted for so long that the connection is to end.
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
