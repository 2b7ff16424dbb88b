//! The Redis protocol client.

use std::io;

use async_trait::async_trait;
use breccia_testkit::redis::{Connection, Reply};
use tokio::time::timeout;

use super::code::outcome_of_reply;
use super::{Driver, RequestId, Targets, connect, no_such_node, not_in_protocol};
use crate::history::{Answer, Call, Outcome, Protocol};

/// A client of the Redis protocol.
pub struct RespDriver {
    targets: Targets,
    /// The node it is connected to, and the connection.
    connected: Option<(usize, Connection)>,
}

impl RespDriver {
    /// A client of these nodes.
    #[must_use]
    pub fn new(targets: Targets) -> Self {
        Self { targets, connected: None }
    }

    async fn connection(&mut self, node: usize) -> Result<&mut Connection, Outcome> {
        let kept = self.connected.take().filter(|(to, _)| *to == node);
        let connection = match kept {
            Some((_, connection)) => connection,
            None => {
                let Some(address) = self.targets.nodes.get(node) else {
                    return Err(no_such_node(node));
                };
                connect(self.targets.deadline, Connection::open(address.resp)).await?
            }
        };
        Ok(&mut self.connected.insert((node, connection)).1)
    }
}

#[async_trait]
impl Driver for RespDriver {
    fn protocol(&self) -> Protocol {
        Protocol::Resp
    }

    fn has(&self, call: &Call) -> bool {
        words("", call).is_some()
    }

    async fn ask(&mut self, node: usize, key: &str, call: &Call, _: Option<RequestId>) -> Outcome {
        let Some(words) = words(key, call) else { return not_in_protocol(call) };
        let deadline = self.targets.deadline;
        let connection = match self.connection(node).await {
            Ok(connection) => connection,
            Err(outcome) => return outcome,
        };
        let reply = match timeout(deadline, exchange(connection, &words)).await {
            Ok(Ok(reply)) => reply,
            Ok(Err(error)) => {
                self.connected = None;
                return Outcome::Unknown(format!("the connection broke: {error}"));
            }
            Err(_) => {
                // A late reply must not be taken for that of the next question.
                self.connected = None;
                return Outcome::Unknown("timed out waiting for a response".to_owned());
            }
        };
        read_reply(call, reply)
    }
}

/// The command for a call, if there is one.
fn words(key: &str, call: &Call) -> Option<Vec<String>> {
    let words: Vec<&str> = match call {
        Call::Read => vec!["GET", key],
        Call::Write(value) => vec!["SET", key, value],
        Call::Exchange(value) => vec!["GETSET", key, value],
        Call::CompareAndSet { expected: None, new: Some(value) } => {
            vec!["SET", key, value, "NX"]
        }
        Call::CompareAndSet { .. } => return None,
        Call::Increment(by) => {
            return Some(vec!["INCRBY".to_owned(), key.to_owned(), by.to_string()]);
        }
        Call::Append(text) => vec!["APPEND", key, text],
        Call::Delete => vec!["DEL", key],
    };
    Some(words.into_iter().map(str::to_owned).collect())
}

fn read_reply(call: &Call, reply: Reply) -> Outcome {
    let answer = match (call, reply) {
        (_, Reply::Error(error)) => return outcome_of_reply(&error),
        (Call::Read | Call::Exchange(_), Reply::Null) => Answer::Found(None),
        (Call::Read | Call::Exchange(_), Reply::Value(value)) => {
            Answer::Found(Some(String::from_utf8_lossy(&value).into()))
        }
        (Call::Write(_), Reply::Status(_)) => Answer::Done,
        (Call::CompareAndSet { .. }, Reply::Status(_)) => {
            Answer::Swapped { swapped: true, instead: None }
        }
        (Call::CompareAndSet { .. }, Reply::Null) => {
            Answer::Swapped { swapped: false, instead: None }
        }
        (Call::Increment(_), Reply::Number(number)) => Answer::Number(number),
        (Call::Append(_), Reply::Number(bytes)) => {
            Answer::Length(u64::try_from(bytes).unwrap_or(u64::MAX))
        }
        (Call::Delete, Reply::Number(removed)) => Answer::Existed(removed == 1),
        (call, reply) => return Outcome::Unexpected(format!("{reply:?} in response to {call:?}")),
    };
    Outcome::Answered(answer)
}

async fn exchange(connection: &mut Connection, words: &[String]) -> io::Result<Reply> {
    connection.add(words);
    connection.send().await?;
    connection.reply().await
}
