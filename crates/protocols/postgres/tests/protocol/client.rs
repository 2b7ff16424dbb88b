//! A client that writes and reads messages in a short notation.

use std::sync::Arc;
use std::time::Duration;

use breccia_postgres::Front;
use breccia_postgres_values::Type;
use breccia_resources::memory::MemoryPool;
use bytes::{Buf, BufMut, BytesMut};
use fallible_iterator::FallibleIterator;
use postgres_protocol::message::backend::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::node::{MockNode, MockStream, catalog};

const DEADLINE: Duration = Duration::from_secs(60);
pub(crate) const VERSION: u32 = 3 << 16;

pub(crate) struct Server {
    pub(crate) node: MockNode,
    pub(crate) front: Front,
    pub(crate) pool: MemoryPool,
    pub(crate) stop: CancellationToken,
}

pub(crate) struct Client {
    pub(crate) pipe: DuplexStream,
    /// The task that serves the other end.
    pub(crate) task: JoinHandle<()>,
    pub(crate) cancel_key: Vec<u8>,
}

impl Server {
    pub(crate) fn new() -> Self {
        let node = MockNode::default();
        node.state().catalog = catalog(Type::INT8);
        let pool = MemoryPool::new(1 << 20);
        let front = Front::new(Arc::new(node.clone()), pool.clone());
        Self { node, front, pool, stop: CancellationToken::new() }
    }

    pub(crate) fn open(&self) -> Client {
        let (pipe, far) = tokio::io::duplex(64 << 10);
        let stream =
            Box::new(MockStream { pipe: far, node: self.node.clone(), is_encrypted: false });
        let serving = self.front.serve(stream, ([127, 0, 0, 1], 0).into(), &self.stop);
        // With its two buffers, an idle connection must stay under 32 KiB.
        assert!(size_of_val(&*serving) < 8 << 10, "{}", size_of_val(&*serving));
        Client { pipe, task: tokio::spawn(serving), cancel_key: Vec::new() }
    }

    pub(crate) async fn connect(&self) -> Client {
        let mut client = self.open();
        assert!(client.start(VERSION, b"user\0postgres\0\0").await.ends_with("K Z(I)"));
        client
    }

    pub(crate) async fn wait_for_queries(&self, count: usize) {
        until(|| Arc::strong_count(&self.node.state().running) == count + 1).await;
    }
}

pub(crate) async fn until(condition: impl Fn() -> bool) {
    let waiting = async {
        while !condition() {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(DEADLINE, waiting).await.expect("the condition becomes true");
}

impl Client {
    pub(crate) async fn write(&mut self, bytes: &[u8]) {
        self.pipe.write_all(bytes).await.unwrap();
    }

    pub(crate) async fn start(&mut self, code: u32, body: &[u8]) -> String {
        self.write(&startup_message(code, body)).await;
        self.receive(1).await
    }

    pub(crate) async fn send(&mut self, messages: &str) {
        self.write(&encode(messages)).await;
    }

    /// Sends messages, and returns the responses up to that for the last Query or Sync.
    pub(crate) async fn exchange(&mut self, messages: &str) -> String {
        self.send(messages).await;
        self.receive(
            messages.split(" | ").filter(|message| message.starts_with(['Q', 'S'])).count(),
        )
        .await
    }

    /// Reads until this many `ReadyForQuery` messages have arrived, or the connection has closed.
    pub(crate) async fn receive(&mut self, mut cycles: usize) -> String {
        let mut responses = Vec::new();
        while cycles > 0
            && let Some(response) = self.next().await
        {
            cycles -= usize::from(response.starts_with('Z'));
            responses.push(response);
        }
        responses.join(" ")
    }

    pub(crate) async fn next(&mut self) -> Option<String> {
        let mut message = BytesMut::zeroed(5);
        timeout(DEADLINE, self.pipe.read_exact(&mut message)).await.expect("a response").ok()?;
        message.resize(1 + (&message[1..]).get_u32() as usize, 0);
        self.pipe.read_exact(&mut message[5..]).await.unwrap();
        if message[0] == b'K' {
            self.cancel_key = message[5..].to_vec();
            return Some("K".to_owned());
        }
        Some(describe(message))
    }
}

pub(crate) fn startup_message(code: u32, body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(body.len() + 8).unwrap();
    [&length.to_be_bytes(), &code.to_be_bytes(), body].concat()
}

/// Encodes messages in the notation that `transcript.txt` explains.
pub(crate) fn encode(messages: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    for message in messages.split(" | ") {
        let (tag, rest) = message.split_once(' ').unwrap_or((message, ""));
        let (first, second) = rest.split_once(' ').unwrap_or((rest, ""));
        let body = hex(rest).unwrap_or_else(|| match tag {
            "Q" | "p" => string(rest),
            "P" => [string(first), string(second), vec![0, 0]].concat(),
            "B" => bind(rest),
            "D" | "C" => [first.into(), string(second)].concat(),
            "E" => [string(first), second.parse().unwrap_or(0_i32).to_be_bytes().into()].concat(),
            _ => Vec::new(),
        });
        bytes.put_slice(tag.as_bytes());
        bytes.put_u32((body.len() + 4).try_into().unwrap());
        bytes.put_slice(&body);
    }
    bytes
}

fn bind(arguments: &str) -> Vec<u8> {
    let mut words: Vec<_> = arguments.split(' ').collect();
    let is_binary = words.pop_if(|word| *word == "binary").is_some();
    let mut body = [string(words.remove(0)), string(words.remove(0))].concat();
    body.put_u16(words.len().try_into().unwrap());
    for word in &words {
        body.put_u16(hex(word).is_some().into());
    }
    body.put_u16(words.len().try_into().unwrap());
    for word in words {
        let value = hex(word).unwrap_or_else(|| word.into());
        body.put_u32(value.len().try_into().unwrap());
        body.put_slice(&value);
    }
    body.extend([0, 1, 0, is_binary.into()]);
    body
}

fn string(text: &str) -> Vec<u8> {
    if text == "-" { vec![0] } else { [text.as_bytes(), &[0]].concat() }
}

fn hex(text: &str) -> Option<Vec<u8>> {
    hex::decode(text.strip_prefix("0x")?.replace('_', "")).ok()
}

fn describe(mut message: BytesMut) -> String {
    let show = |bytes: &[u8]| bytes.escape_ascii().to_string().replace("\\x00", "\\0");
    let tag = char::from(message[0]);
    let body = show(&message[5..]);
    // The library does not know NegotiateProtocolVersion.
    let parsed = (tag != 'v').then(|| Message::parse(&mut message).unwrap().unwrap());
    let parts: std::io::Result<Vec<String>> = match parsed {
        _ if body.is_empty() => return tag.into(),
        Some(Message::RowDescription(columns)) => columns
            .fields()
            .map(|column| {
                let format = if column.format() == 1 { ":binary" } else { "" };
                Ok(format!("{}:{}{format}", column.name(), column.type_oid()))
            })
            .collect(),
        Some(Message::DataRow(row)) => row
            .ranges()
            .map(|range| Ok(range.map_or("null".into(), |range| show(&row.buffer()[range]))))
            .collect(),
        Some(Message::ParameterDescription(types)) => {
            types.parameters().map(|oid| Ok(oid.to_string())).collect()
        }
        Some(Message::ErrorResponse(_) | Message::NoticeResponse(_)) => {
            let is_shown = |field: &&str| {
                field.starts_with('C') || matches!(*field, "VFATAL" | "RRevalidateCachedQuery")
            };
            Ok(body.split("\\0").filter(is_shown).map(|field| field[1..].into()).collect())
        }
        Some(Message::CommandComplete(_) | Message::ParameterStatus(_)) => {
            Ok(body.split_terminator("\\0").map(Into::into).collect())
        }
        _ => Ok(vec![body]),
    };
    format!("{tag}({})", parts.unwrap().join(","))
}
