//! Inquiries: one question and its answer on a connection of their own, without a handshake.
//!
//! A new node uses them before it knows whether there is a cluster, and so whether to speak TLS.
//! The caller encrypts the contents.
//!
//! ```text
//! "?" | question, 64 bytes        the answer is everything until the connection is closed
//! ```

use std::io;
use std::time::Duration;

use breccia_tls::secret::QUESTION_BYTES;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// No greeting or TLS handshake begins with this byte.
const FIRST_BYTE: u8 = b'?';
const ANSWER_BYTES_MAX: u64 = 64 << 10;
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// Computes the answer to a question, without blocking.
pub(crate) type Responder = Box<dyn Fn(&[u8]) -> Vec<u8> + Send + Sync>;

/// Sends a question to the node at `address`, and returns its answer.
///
/// # Errors
/// If the name cannot be resolved, or the node does not respond within a few seconds.
pub async fn inquire(address: &str, question: &[u8]) -> io::Result<Vec<u8>> {
    let inquiring = async {
        let (mut socket, mut answer) = (TcpStream::connect(address).await?, Vec::new());
        socket.write_all(&[&[FIRST_BYTE], question].concat()).await?;
        socket.take(ANSWER_BYTES_MAX).read_to_end(&mut answer).await?;
        Ok(answer)
    };
    tokio::time::timeout(ANSWER_WITHIN, inquiring).await?
}

/// Answers a new connection if it is an inquiry, and returns whether it was one.
pub(crate) async fn intercept(socket: &mut TcpStream, respond: Option<&Responder>) -> bool {
    let (Some(respond), mut first) = (respond, [0]) else { return false };
    if socket.peek(&mut first).await.is_err() || first != [FIRST_BYTE] {
        return false;
    }
    let mut request = [0; 1 + QUESTION_BYTES];
    if socket.read_exact(&mut request).await.is_ok() {
        let [_, question @ ..] = request;
        // The other node asks again if the answer is lost.
        let _ = socket.write_all(&respond(&question)).await;
    }
    true
}
