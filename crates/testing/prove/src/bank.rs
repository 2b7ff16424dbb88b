//! A mock bank that records the idempotency keys of every order, and fails some first attempts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, bail, ensure};
use breccia_testkit::faults::CLIENTS;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// The orders that the bank has received, by the ID of their payment. The payer uses that ID as the
/// name of the bank account.
pub(crate) type Orders = BTreeMap<String, Order>;

/// An order, and the idempotency keys of all its attempts.
#[derive(Debug, Clone)]
pub(crate) struct Order {
    pub(crate) cents: u32,
    pub(crate) keys: BTreeSet<String>,
}

/// Whether the bank declines an amount.
pub(crate) const fn declines(cents: u32) -> bool {
    cents.is_multiple_of(7)
}

/// A listening bank, which stops when it is dropped.
pub(crate) struct Bank {
    address: SocketAddr,
    orders: Arc<Mutex<Orders>>,
    was_called: Arc<AtomicBool>,
    _serving: JoinSet<()>,
}

impl Bank {
    /// Opens a bank on the loopback interface. With `has_network`, this process is in a network
    /// namespace of its own, whose loopback interface receives the nodes' route later.
    pub(crate) async fn open(has_network: bool) -> Result<Self> {
        let (bound, reached) = match has_network {
            true => (Ipv4Addr::UNSPECIFIED, CLIENTS),
            false => (Ipv4Addr::LOCALHOST, Ipv4Addr::LOCALHOST),
        };
        Self::listen(bound, reached, Arc::default()).await
    }

    /// Opens another port with the same records.
    pub(crate) async fn branch(&self) -> Result<Self> {
        Self::listen(Ipv4Addr::LOCALHOST, Ipv4Addr::LOCALHOST, Arc::clone(&self.orders)).await
    }

    async fn listen(
        bound: Ipv4Addr,
        reached: Ipv4Addr,
        orders: Arc<Mutex<Orders>>,
    ) -> Result<Self> {
        let listener = TcpListener::bind((bound, 0)).await.context("cannot open the bank")?;
        let address = SocketAddr::from((reached, listener.local_addr()?.port()));
        let was_called = Arc::new(AtomicBool::new(false));
        let (records, called) = (Arc::clone(&orders), Arc::clone(&was_called));
        let mut serving = JoinSet::new();
        serving.spawn(async move {
            loop {
                // A connection fails if its node is killed. The node then retries the effect.
                let Ok((stream, _)) = listener.accept().await else { continue };
                called.store(true, Ordering::SeqCst);
                tokio::spawn(serve(stream, Arc::clone(&records)));
            }
        });
        Ok(Self { address, orders, was_called, _serving: serving })
    }

    /// The environment variable that directs a node to this bank.
    pub(crate) fn variable(&self) -> (String, String) {
        ("WALLET_BANK".to_owned(), self.address.to_string())
    }

    pub(crate) fn orders(&self) -> Orders {
        self.orders.lock().clone()
    }

    /// Whether a node has connected to this port.
    pub(crate) fn was_called(&self) -> bool {
        self.was_called.load(Ordering::SeqCst)
    }
}

/// Records an order, which is `CENTS FROM TO`, and responds.
async fn serve(stream: TcpStream, orders: Arc<Mutex<Orders>>) -> Result<()> {
    let (mut stream, mut head) = (BufReader::new(stream), String::new());
    while !head.ends_with("\r\n\r\n") {
        ensure!(stream.read_line(&mut head).await? > 0, "the request is incomplete");
    }
    let header =
        |name| head.lines().find_map(|line| line.strip_prefix(name)).context("a header is missing");
    let mut order = vec![0; header("Content-Length: ")?.parse()?];
    stream.read_exact(&mut order).await?;
    let order = String::from_utf8(order)?;
    let words: Vec<&str> = order.split(' ').collect();
    let [cents, from, to] = words.as_slice() else { bail!("the order is invalid") };
    let (cents, payment) =
        (cents.parse()?, if head.starts_with("POST /charges ") { from } else { to });
    let key = header("Idempotency-Key: ")?.to_owned();
    let new = Order { cents, keys: BTreeSet::new() };
    let is_first = orders.lock().entry((*payment).to_owned()).or_insert(new).keys.insert(key);
    let status = match cents % 10 {
        // The order is executed, but the service cannot know that.
        1 if is_first => return Ok(()),
        2 if is_first => 500,
        _ if declines(cents) => 402,
        _ => 200,
    };
    Ok(stream.write_all(format!("HTTP/1.0 {status} \r\n\r\n").as_bytes()).await?)
}
