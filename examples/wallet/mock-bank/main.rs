//! A bank for trying out and testing the wallet: `mock-bank 127.0.0.1:7500`.
//!
//! It prints its address, and then each order that it executes. It executes an idempotency key once,
//! and declines orders for the bank account `closed`. For the bank account `flaky`, it executes the
//! order but drops the first response.

use std::collections::HashSet;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

fn main() -> io::Result<()> {
    let usage = || io::Error::other("usage: mock-bank HOST:PORT");
    let listener = TcpListener::bind(std::env::args().nth(1).ok_or_else(usage)?)?;
    println!("{}", listener.local_addr()?);
    let mut executed = HashSet::new();
    for stream in listener.incoming() {
        if let Err(error) = stream.and_then(|stream| serve(&stream, &mut executed)) {
            eprintln!("mock-bank: {error}");
        }
    }
    Ok(())
}

fn serve(mut stream: &TcpStream, executed: &mut HashSet<String>) -> io::Result<()> {
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    let mut reader = BufReader::new(stream);
    let lines = reader.by_ref().lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let header = |name: &str| {
        let value = head.iter().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
        value.ok_or_else(|| io::Error::other(format!("a request has no {name}")))
    };
    let key = header("Idempotency-Key")?;
    let mut order =
        vec![0; header("Content-Length")?.parse::<u16>().map_err(io::Error::other)?.into()];
    reader.read_exact(&mut order)?;
    let order = String::from_utf8_lossy(&order);
    let names = |account: &str| order.split(' ').any(|word| word == account);
    if names("closed") {
        return stream.write_all(b"HTTP/1.0 402 Payment Required\r\n\r\n");
    }
    if executed.insert(key.to_owned()) {
        println!("{} {order}", head[0].split(' ').nth(1).unwrap_or_default());
        if names("flaky") {
            return Ok(());
        }
    }
    stream.write_all(b"HTTP/1.0 200 OK\r\n\r\n")
}
