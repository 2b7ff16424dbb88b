//! A client of the PostgreSQL protocol that prepares each statement once.

use std::collections::HashMap;
use std::net::SocketAddr;

use bytes::{Buf, BufMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufStream};
use tokio::net::TcpStream;

use super::session::Failure;

/// The protocol version 3.0, and the parameters of the session.
const STARTUP: &[u8] = b"\0\x03\0\0user\0prove\0database\0breccia\0\0";

/// A connection, which is of no use after an unknown outcome.
pub(super) struct Connection {
    stream: BufStream<TcpStream>,
    /// The numbers of the prepared statements, by their texts.
    prepared: HashMap<String, usize>,
}

#[derive(Default)]
pub(super) struct Completion {
    /// The number in the command tag, or 0.
    pub(super) count: i64,
    /// A null is an empty text.
    pub(super) rows: Vec<Vec<String>>,
}

impl Completion {
    /// The last value of the last row.
    pub(super) fn value(mut self) -> Option<String> {
        self.rows.pop()?.pop()
    }
}

impl Connection {
    pub(super) async fn open(address: SocketAddr, is_non_atomic: bool) -> Result<Self, Failure> {
        let stream = BufStream::new(TcpStream::connect(address).await?);
        let mut connection = Self { stream, prepared: HashMap::new() };
        connection.add(b"", STARTUP).await?;
        connection.exchange().await?;
        if is_non_atomic {
            connection.run_simple("set breccia.non_atomic = on").await?;
        }
        Ok(connection)
    }

    /// Runs a statement in one round trip, without preparing it.
    pub(super) async fn run_simple(&mut self, sql: &str) -> Result<Completion, Failure> {
        let text = format!("{sql}\0");
        self.add(b"Q", text.as_bytes()).await?;
        self.exchange().await
    }

    pub(super) async fn run(
        &mut self,
        sql: &str,
        parameters: &[i64],
    ) -> Result<Completion, Failure> {
        let number = self.prepare(sql).await?;
        // The portal has no name, and all values are text.
        let mut bind = format!("\0s{number}\0\0\0").into_bytes();
        bind.put_u16(u16::try_from(parameters.len()).map_err(Failure::unknown)?);
        for parameter in parameters {
            let text = parameter.to_string();
            bind.put_u32(u32::try_from(text.len()).map_err(Failure::unknown)?);
            bind.put_slice(text.as_bytes());
        }
        bind.put_u16(0);
        self.add(b"B", &bind).await?;
        self.add(b"E", &[0; 5]).await?;
        self.add(b"S", b"").await?;
        self.exchange().await
    }

    async fn prepare(&mut self, sql: &str) -> Result<usize, Failure> {
        if let Some(number) = self.prepared.get(sql) {
            return Ok(*number);
        }
        let number = self.prepared.len();
        let parse = format!("s{number}\0{sql}\0\0\0");
        self.add(b"P", parse.as_bytes()).await?;
        self.add(b"S", b"").await?;
        self.exchange().await?;
        self.prepared.insert(sql.to_owned(), number);
        Ok(number)
    }

    async fn add(&mut self, tag: &[u8], body: &[u8]) -> Result<(), Failure> {
        let length = u32::try_from(body.len() + 4).map_err(Failure::unknown)?;
        self.stream.write_all(tag).await?;
        self.stream.write_u32(length).await?;
        Ok(self.stream.write_all(body).await?)
    }

    /// Sends the added messages, and reads the responses. A fatal error closes the connection before
    /// they end, so its outcome is unknown.
    async fn exchange(&mut self) -> Result<Completion, Failure> {
        self.stream.flush().await?;
        let mut completion = Completion::default();
        let mut failure = None;
        loop {
            let tag = self.stream.read_u8().await?;
            let length = self.stream.read_u32().await?;
            let mut body = vec![0; length.saturating_sub(4) as usize];
            self.stream.read_exact(&mut body).await?;
            let text = String::from_utf8_lossy(&body);
            match tag {
                b'D' => {
                    let row = values(&body).ok_or_else(|| Failure::unknown("a malformed row"))?;
                    completion.rows.push(row);
                }
                b'C' => {
                    let count = text.rsplit([' ', '\0']).find_map(|word| word.parse().ok());
                    completion.count = count.unwrap_or(0);
                }
                b'E' => {
                    let state = text.split('\0').find_map(|field| field.strip_prefix('C'));
                    failure =
                        Some(Failure::new(state.unwrap_or_default(), text.replace('\0', " ")));
                }
                b'Z' => return failure.map_or(Ok(completion), Err),
                _ => {}
            }
        }
    }
}

fn values(mut row: &[u8]) -> Option<Vec<String>> {
    let mut values = Vec::new();
    for _ in 0..row.try_get_u16().ok()? {
        let length = usize::try_from(row.try_get_i32().ok()?).unwrap_or(0);
        values.push(row.split_off(..length)?.escape_ascii().to_string());
    }
    Some(values)
}
