use breccia::{Result, Status};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

/// Posts an order to the bank, which executes each idempotency key once.
pub async fn post(bank: Option<&str>, path: &str, key: &str, order: &str) -> Result<()> {
    let bank = bank.ok_or_else(|| Status::unavailable("WALLET_BANK is not set"))?;
    let mut stream = BufReader::new(tokio::net::TcpStream::connect(bank).await?);
    let headers = format!("Idempotency-Key: {key}\r\nContent-Length: {}", order.len());
    stream
        .write_all(format!("POST {path} HTTP/1.0\r\n{headers}\r\n\r\n{order}").as_bytes())
        .await?;
    match stream.lines().next_line().await?.unwrap_or_default().split(' ').nth(1) {
        Some("200") => Ok(()),
        Some("402") => Err(Status::failed_precondition("the bank declined the payment")),
        _ => Err(Status::unavailable("the bank failed")),
    }
}
