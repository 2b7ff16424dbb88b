//! A connection to the primary of a MongoDB replica set, for comparison.
//!
//! It encodes only the two commands that are measured, so it costs about as little as the client of
//! the Redis protocol. Writes wait for the journals of a majority.

use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::BENCH_TABLE;
use crate::target::{Done, Outcome};
use crate::workload::{Operation, OperationKind};

/// What lies between a message's length and its document: two ids, the code of `OP_MSG`, the flags
/// and the kind of section.
const HEADER: [u8; 17] = [0, 0, 0, 0, 0, 0, 0, 0, 0xdd, 0x07, 0, 0, 0, 0, 0, 0, 0];
const LENGTH_BYTES: usize = 4;
const MESSAGE_BYTES_MAX: usize = 48_000_000;

// The types of BSON.
const DOUBLE: u8 = 0x01;
const STRING: u8 = 0x02;
const DOCUMENT: u8 = 0x03;
const ARRAY: u8 = 0x04;
const OBJECT_ID: u8 = 0x07;
const BOOLEAN: u8 = 0x08;
const INT32: u8 = 0x10;
const TIMESTAMP: u8 = 0x11;
const INT64: u8 = 0x12;

/// A connection.
pub(crate) struct MongoConnection {
    server: BufReader<TcpStream>,
    request: Encoder,
    reply: Vec<u8>,
}

impl MongoConnection {
    /// Connects to `HOST:PORT`.
    ///
    /// # Errors
    /// If the server is unreachable.
    pub(crate) async fn connect(address: &str) -> Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self { server: BufReader::new(stream), request: Encoder::default(), reply: Vec::new() })
    }

    /// Runs the operations one after another, as MongoDB's drivers do on one connection.
    ///
    /// # Errors
    /// If the connection breaks, or an operation is neither a read nor a write.
    pub(crate) async fn execute(
        &mut self,
        batch: &[Operation],
        done: &mut Vec<Done>,
    ) -> Result<()> {
        for operation in batch {
            match operation.kind {
                OperationKind::Read => self.request.message(|it| it.find(operation)),
                OperationKind::Update | OperationKind::Insert => {
                    self.request.message(|it| it.update(operation));
                }
                kind => bail!("MongoDB targets do not support the operation {}", kind.name()),
            }
            self.server.get_mut().write_all(&self.request.0).await?;
            let length = usize::try_from(self.server.read_u32_le().await?)?;
            ensure!(length <= MESSAGE_BYTES_MAX, "the server does not use MongoDB's protocol");
            self.reply.resize(length.saturating_sub(LENGTH_BYTES), 0);
            self.server.read_exact(&mut self.reply).await?;
            let document = self.reply.get(HEADER.len()..).context("the reply is too short")?;
            done.push(Done { at: Instant::now(), outcome: outcome_of(document) });
        }
        Ok(())
    }
}

#[derive(Default)]
struct Encoder(Vec<u8>);

impl Encoder {
    fn message(&mut self, command: impl FnOnce(&mut Self)) {
        self.0.clear();
        self.sized(|message| {
            message.0.extend_from_slice(&HEADER);
            message.document(|fields| {
                command(fields);
                fields.string("$db", BENCH_TABLE.as_bytes());
            });
        });
    }

    fn find(&mut self, operation: &Operation) {
        self.string("find", BENCH_TABLE.as_bytes());
        self.name(DOCUMENT, "filter").document(|filter| filter.string("_id", &operation.key));
    }

    fn update(&mut self, operation: &Operation) {
        self.string("update", BENCH_TABLE.as_bytes());
        self.name(ARRAY, "updates").document(|updates| {
            updates.name(DOCUMENT, "0").document(|update| {
                update.name(DOCUMENT, "q").document(|it| it.string("_id", &operation.key));
                update.name(DOCUMENT, "u").document(|it| it.string("value", &operation.value));
                update.boolean("upsert", operation.kind == OperationKind::Insert);
            });
        });
        self.name(DOCUMENT, "writeConcern").document(|concern| {
            concern.string("w", b"majority");
            concern.boolean("j", true);
        });
    }

    fn document(&mut self, fields: impl FnOnce(&mut Self)) {
        self.sized(|document| {
            fields(document);
            document.0.push(0);
        });
    }

    /// Prefixes the content with a length that includes itself.
    fn sized(&mut self, content: impl FnOnce(&mut Self)) {
        let start = self.0.len();
        self.0.extend_from_slice(&[0; LENGTH_BYTES]);
        content(self);
        let length = encode_length(self.0.len() - start);
        if let Some(prefix) = self.0.get_mut(start..start + LENGTH_BYTES) {
            prefix.copy_from_slice(&length);
        }
    }

    fn string(&mut self, name: &str, value: &[u8]) {
        self.name(STRING, name).0.extend_from_slice(&encode_length(value.len() + 1));
        self.0.extend_from_slice(value);
        self.0.push(0);
    }

    fn boolean(&mut self, name: &str, value: bool) {
        self.name(BOOLEAN, name).0.push(u8::from(value));
    }

    fn name(&mut self, kind: u8, name: &str) -> &mut Self {
        self.0.push(kind);
        self.0.extend_from_slice(name.as_bytes());
        self.0.push(0);
        self
    }
}

fn encode_length(bytes: usize) -> [u8; LENGTH_BYTES] {
    u32::try_from(bytes).unwrap_or(u32::MAX).to_le_bytes()
}

fn outcome_of(reply: &[u8]) -> Outcome {
    // The reply to a failed write also says `ok`.
    let error = field(reply, "writeErrors")
        .and_then(|errors| field(errors, "0"))
        .or_else(|| field(reply, "writeConcernError"));
    let is_ok = field(reply, "ok") == Some(1.0_f64.to_le_bytes().as_slice());
    if error.is_some() || !is_ok {
        let message = field(error.unwrap_or(reply), "errmsg")
            .and_then(|text| text.get(LENGTH_BYTES..))
            .unwrap_or(b"unexpected reply");
        return Outcome::Failed(String::from_utf8_lossy(message).replace('\0', ""));
    }
    let is_found = match field(reply, "cursor") {
        Some(cursor) => field(cursor, "firstBatch").and_then(|rows| field(rows, "0")).is_some(),
        None => field(reply, "n") == Some(1_i32.to_le_bytes().as_slice()),
    };
    if is_found { Outcome::Done } else { Outcome::Missing }
}

/// Returns the encoded value of a field. The search ends at a type that these replies do not have.
fn field<'a>(document: &'a [u8], wanted: &str) -> Option<&'a [u8]> {
    let mut rest = document.get(LENGTH_BYTES..)?;
    loop {
        let (kind, named) = rest.split_first()?;
        let name = named.split(|byte| *byte == 0).next()?;
        let value = named.get(name.len() + 1..)?;
        let length = match *kind {
            BOOLEAN => 1,
            INT32 => 4,
            DOUBLE | TIMESTAMP | INT64 => 8,
            OBJECT_ID => 12,
            DOCUMENT | ARRAY => decode_length(value)?,
            STRING => decode_length(value)?.checked_add(LENGTH_BYTES)?,
            _ => return None,
        };
        if name == wanted.as_bytes() {
            return value.get(..length);
        }
        rest = value.get(length..)?;
    }
}

fn decode_length(value: &[u8]) -> Option<usize> {
    usize::try_from(u32::from_le_bytes(*value.first_chunk::<LENGTH_BYTES>()?)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(count: i32, more: impl FnOnce(&mut Encoder)) -> Outcome {
        let mut reply = Encoder::default();
        reply.document(|fields| {
            fields.name(INT32, "n").0.extend_from_slice(&count.to_le_bytes());
            more(fields);
            fields.name(DOUBLE, "ok").0.extend_from_slice(&1.0_f64.to_le_bytes());
        });
        outcome_of(&reply.0)
    }

    #[test]
    fn a_write_counts_only_if_it_matched_and_was_replicated() {
        assert_eq!(outcome(1, |_| {}), Outcome::Done);
        assert_eq!(outcome(0, |_| {}), Outcome::Missing);
        let unreplicated = outcome(1, |fields| {
            fields.name(DOCUMENT, "writeConcernError").document(|it| it.string("errmsg", b"late"));
        });
        assert_eq!(unreplicated, Outcome::Failed("late".into()));
        assert_eq!(outcome_of(b"+OK\r\n"), Outcome::Failed("unexpected reply".into()));
    }
}
