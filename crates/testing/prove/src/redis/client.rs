//! A client of one Redis database, which classifies each failure by whether it had an effect.

use breccia_testkit::redis::{Connection, Reply};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use thiserror::Error;
use tokio::time::timeout;

use crate::clients::{Targets, outcome_of_reply};
use crate::history::Outcome;

/// The name of a command, followed by its arguments.
pub(super) type Command = Vec<String>;

/// The reason why a request has no usable response.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(super) enum Failure {
    /// The request has had no effect, and never will.
    #[error("{0}")]
    Rejected(String),
    /// The request may have taken effect, or may do so later.
    #[error("{0}")]
    Unknown(String),
    /// No fault explains the response, so the run fails. The outcome is unknown.
    #[error("{0}")]
    Unexpected(String),
}

/// A Lua script.
pub(super) struct Script {
    pub(super) source: &'static str,
    /// The output of `sha1sum` for the source. If it is stale, the run fails because no `EVALSHA`
    /// succeeds.
    pub(super) digest: &'static str,
}

/// A client that sends one request at a time.
///
/// A failure closes the connection, so a late response, a watch or an open transaction never
/// affects a later request. Callers must abandon a watched transaction at its first failure.
pub(super) struct Client {
    /// The client's number within its scenario, which also selects its first node.
    pub(super) number: u64,
    pub(super) random: StdRng,
    targets: Targets,
    database: u8,
    node: usize,
    connection: Option<Connection>,
}

impl Client {
    pub(super) fn new(targets: &Targets, database: u8, number: u64, seed: u64) -> Self {
        Self {
            number,
            random: StdRng::seed_from_u64(seed ^ (u64::from(database) << 32) ^ number),
            targets: targets.clone(),
            database,
            node: usize::try_from(number).unwrap_or(0) % targets.nodes.len().max(1),
            connection: None,
        }
    }

    pub(super) const fn node(&self) -> usize {
        self.node
    }

    /// Closes the connection, and chooses a random node for the next one.
    pub(super) fn move_on(&mut self) {
        self.connection = None;
        self.node = self.random.random_range(0..self.targets.nodes.len());
    }

    /// Runs a transaction without watches, and returns the response to each command.
    pub(super) async fn transact(
        &mut self,
        commands: &[Command],
    ) -> Result<Vec<Vec<Reply>>, Failure> {
        let responses = self.transact_watched(commands).await?;
        responses.ok_or_else(|| Failure::Unexpected("EXEC aborted without a WATCH".to_owned()))
    }

    /// Runs a transaction, and returns the response to each command, or `None` if a watched key has
    /// changed.
    pub(super) async fn transact_watched(
        &mut self,
        commands: &[Command],
    ) -> Result<Option<Vec<Vec<Reply>>>, Failure> {
        // In a pipeline, the commands would run individually if a busy node rejected MULTI.
        self.expect_status(&["MULTI"], "OK").await?;
        for command in commands {
            self.expect_status(command, "QUEUED").await?;
        }
        let response = self.ask(&["EXEC"]).await?;
        if response == [Reply::Null] {
            return Ok(None);
        }
        let responses = elements(&response).filter(|responses| responses.len() == commands.len());
        responses.map(Some).ok_or_else(|| Failure::unexpected("EXEC", &response))
    }

    /// Runs a script by its digest, or by its source if the node does not have it. Returns the
    /// response, and whether the digest was sufficient.
    pub(super) async fn evaluate(
        &mut self,
        script: &Script,
        keys: &[String],
        arguments: &[String],
    ) -> Result<(Vec<Reply>, bool), Failure> {
        let call = |name, script| {
            [&command(&[name, script, &keys.len().to_string()]), keys, arguments].concat()
        };
        match self.ask(&call("EVALSHA", script.digest)).await {
            Err(Failure::Rejected(error)) if error.starts_with("NOSCRIPT") => {
                Ok((self.ask(&call("EVAL", script.source)).await?, false))
            }
            response => Ok((response?, true)),
        }
    }

    pub(super) async fn expect_status<W: AsRef<str> + Sync>(
        &mut self,
        words: &[W],
        expected: &str,
    ) -> Result<(), Failure> {
        match self.ask(words).await?.as_slice() {
            [Reply::Status(status)] if status == expected => Ok(()),
            other => {
                self.connection = None;
                Err(Failure::unexpected(words.first().map_or("", AsRef::as_ref), other))
            }
        }
    }

    /// Sends a command whose response is an integer.
    pub(super) async fn number<W: AsRef<str> + Sync>(
        &mut self,
        words: &[W],
    ) -> Result<i64, Failure> {
        match self.ask(words).await?.as_slice() {
            [Reply::Number(number)] => Ok(*number),
            other => Err(Failure::unexpected(words.first().map_or("", AsRef::as_ref), other)),
        }
    }

    /// Sends a command. In the response, the elements of an array follow its header.
    pub(super) async fn ask<W: AsRef<str> + Sync>(
        &mut self,
        words: &[W],
    ) -> Result<Vec<Reply>, Failure> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.connect().await?,
        };
        let words: Vec<&str> = words.iter().map(AsRef::as_ref).collect();
        let response = self.exchange(&mut connection, &words).await?;
        self.connection = Some(connection);
        Ok(response)
    }

    /// Connects and selects the database. After a failure, the caller's command was not sent.
    async fn connect(&self) -> Result<Connection, Failure> {
        let rejected = |why: String| Failure::Rejected(format!("cannot connect: {why}"));
        let address = self.targets.nodes.get(self.node);
        let address = address.ok_or_else(|| rejected(format!("there is no node {}", self.node)))?;
        let opened = timeout(self.targets.deadline, Connection::open(address.resp)).await;
        let opened = opened.map_err(|_| rejected("timed out".to_owned()))?;
        let mut connection = opened.map_err(|error| rejected(error.to_string()))?;
        match self.exchange(&mut connection, &["SELECT", &self.database.to_string()]).await {
            Ok(_) => Ok(connection),
            Err(Failure::Rejected(why) | Failure::Unknown(why)) => Err(rejected(why)),
            Err(unexpected) => Err(unexpected),
        }
    }

    async fn exchange(
        &self,
        connection: &mut Connection,
        words: &[&str],
    ) -> Result<Vec<Reply>, Failure> {
        match timeout(self.targets.deadline, connection.ask(words)).await {
            Ok(Ok(response)) => classify(words.first().unwrap_or(&""), response),
            Ok(Err(error)) => Err(Failure::Unknown(format!("the connection broke: {error}"))),
            Err(_) => Err(Failure::Unknown("timed out waiting for a response".to_owned())),
        }
    }
}

impl Failure {
    pub(super) fn unexpected(name: &str, response: &[Reply]) -> Self {
        Self::Unexpected(format!("{response:?} in response to {name}"))
    }
}

pub(super) fn command(words: &[&str]) -> Command {
    words.iter().map(|word| (*word).to_owned()).collect()
}

/// Parses a bulk string as an integer.
pub(super) fn integer(reply: &Reply) -> Option<i64> {
    let Reply::Value(value) = reply else { return None };
    std::str::from_utf8(value).ok()?.parse().ok()
}

/// Turns a response that contains an error into a failure.
fn classify(name: &str, response: Vec<Reply>) -> Result<Vec<Reply>, Failure> {
    match response.as_slice() {
        [Reply::Error(error)] => Err(match outcome_of_reply(error) {
            Outcome::Refused(text) => Failure::Rejected(text),
            Outcome::Unknown(text) => Failure::Unknown(text),
            Outcome::Unexpected(_) | Outcome::Answered(_) => Failure::unexpected(name, &response),
        }),
        // A transaction is one command of the log, so no fault makes only a part of it fail.
        replies => match replies.iter().find(|reply| matches!(reply, Reply::Error(_))) {
            Some(error) => Err(Failure::Unexpected(format!("{error} in the response to {name}"))),
            None => Ok(response),
        },
    }
}

/// Splits an array into its elements, each of which can be an array.
fn elements(response: &[Reply]) -> Option<Vec<Vec<Reply>>> {
    let [Reply::Array(count), rest @ ..] = response else { return None };
    let mut rest = rest.iter();
    let element = |_| {
        let (mut replies, mut left) = (Vec::new(), 1);
        while left > 0 {
            let reply = rest.next()?;
            left = left - 1 + if let Reply::Array(count) = reply { *count } else { 0 };
            replies.push(reply.clone());
        }
        Some(replies)
    };
    (0..*count).map(element).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_inside_a_transaction_is_unexpected_even_if_it_is_a_rejection_on_its_own() {
        let error = |text: &str| Reply::Error(text.to_owned());
        let classified = |response| classify("EXEC", response);
        assert!(matches!(classified(vec![error("BUSY x")]), Err(Failure::Rejected(_))));
        assert!(matches!(classified(vec![error("TIMEOUT x")]), Err(Failure::Unknown(_))));
        let partial = vec![Reply::Array(2), Reply::Number(1), error("BUSY x")];
        assert!(matches!(classified(partial), Err(Failure::Unexpected(_))));
    }

    #[test]
    fn nested_arrays_stay_together() {
        use Reply::{Array, Null, Number};
        let response = [Array(3), Array(2), Number(1), Null, Array(0), Number(2)];
        let expected = vec![vec![Array(2), Number(1), Null], vec![Array(0)], vec![Number(2)]];
        assert_eq!(elements(&response), Some(expected));
        assert_eq!(elements(&[Array(2), Null]), None);
    }
}
