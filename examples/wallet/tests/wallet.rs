//! Tests the wallet in memory, and on three nodes with the mock bank.

#[path = "../src/bank.rs"]
mod bank;
#[path = "../src/books.rs"]
mod books;

use std::io::{BufRead, BufReader, Lines};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use books::*;
use breccia::breccia_client::service_admin::CallFilter;
use breccia::testing::Cluster;
use breccia::{Alone, CalledBy, Result, Status};
use futures::TryStreamExt;
use tonic::Code;

const PATIENCE: Duration = Duration::from_secs(60);

fn owner(account: &str, email: &str) -> Owner {
    Owner { account: account.into(), email: email.into() }
}

fn id(account: &str) -> Id {
    Id { account: account.into() }
}

fn payment(id: &str, from: &str, to: &str, cents: u32) -> Payment {
    Payment { id: id.into(), from: from.into(), to: to.into(), cents, hold_ms: 60_000 }
}

/// A wallet without a cluster or a bank, in which `anna` has 100 cents and `ben` has none.
fn alone() -> Result<Alone<Books>> {
    let mut wallet = WalletServer::new(|tables| Books::open(tables, None)).alone();
    for name in ["anna", "ben"] {
        wallet.call::<Done>("SignUp", owner(name, name))?;
    }
    let gift = payment("gift", "", "anna", 100);
    let by_client = wallet.call::<Account>("Deposit", gift.clone());
    assert_eq!(by_client.unwrap_err().code(), Code::Unimplemented);
    CalledBy::Service.run(|| wallet.call::<Account>("Deposit", gift))?;
    Ok(wallet)
}

fn balances(wallet: &mut Alone<Books>) -> [i64; 2] {
    ["anna", "ben"].map(|name| wallet.call::<Account>("Get", id(name)).unwrap().cents)
}

#[test]
fn a_hold_is_either_captured_or_released_by_its_timer() -> Result<()> {
    let mut wallet = alone()?;
    let (hotel, taxi) = (payment("hotel", "anna", "ben", 60), payment("taxi", "anna", "ben", 30));
    wallet.call::<Account>("Hold", hotel.clone())?;
    wallet.call::<Account>("Hold", taxi.clone())?;
    let too_much = wallet.call::<Account>("Hold", payment("bar", "anna", "ben", 11));
    assert_eq!(too_much.unwrap_err().message(), "the balance is too low");
    wallet.call::<Done>("Capture", hotel)?;
    wallet.advance(Duration::from_secs(59));
    assert_eq!(balances(&mut wallet), [10, 60]);
    wallet.advance(Duration::from_secs(2));
    assert_eq!(balances(&mut wallet), [40, 60]);
    assert_eq!(wallet.call::<Done>("Capture", taxi).unwrap_err().message(), "nothing is held");
    assert_eq!(wallet.dead_letters(), [""; 0], "the timer of the captured hold did not fire");
    Ok(())
}

#[test]
fn a_payout_is_refunded_only_if_the_bank_declines_it() -> Result<()> {
    let mut wallet = alone()?;
    wallet.mock_effect("Pay", |_, payment: Payment| match payment.to.as_str() {
        "closed" => Err(Status::failed_precondition("declined")),
        _ => Err(std::io::Error::from(std::io::ErrorKind::ConnectionReset).into()),
    });
    wallet.call::<Account>("PayOut", payment("1", "anna", "closed", 10))?;
    wallet.call::<Account>("PayOut", payment("2", "anna", "unreachable", 20))?;
    wallet.advance(Duration::from_secs(2 * 24 * 60 * 60));
    assert_eq!(balances(&mut wallet), [80, 0]);
    assert_eq!(wallet.dead_letters().len(), 1, "the second payout is parked");
    Ok(())
}

/// The process of the mock bank, which ends when this is dropped.
struct Bank {
    process: Child,
    lines: Lines<BufReader<ChildStdout>>,
    address: String,
}

impl Bank {
    fn start() -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_mock-bank"));
        let mut process = command.arg("127.0.0.1:0").stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
        Self { address: lines.next().unwrap().unwrap(), process, lines }
    }

    /// Stops the bank, and returns the orders that it executed.
    fn close(mut self) -> Vec<String> {
        self.process.kill().unwrap();
        self.lines.by_ref().map(|line| line.unwrap()).collect()
    }
}

impl Drop for Bank {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Watches an account until it has this many entries, and returns its balance.
async fn cents_after(wallet: &WalletClient, account: &str, entries: u64) -> Result<i64> {
    let states = wallet.watch(id(account)).await?;
    let mut states = states.try_skip_while(|state| std::future::ready(Ok(state.entries < entries)));
    let state = tokio::time::timeout(PATIENCE, states.try_next()).await.expect("in time")?;
    Ok(state.expect("a watch does not end").cents)
}

fn rejection<T: std::fmt::Debug>(
    result: Result<T, breccia::breccia_client::Error>,
) -> (Code, String) {
    let status = Status::from(result.unwrap_err());
    (status.code(), status.message().to_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn money_moves_once_between_accounts_and_the_bank_when_a_leader_dies() -> Result<()> {
    let bank = Bank::start();
    let service = || {
        let address = bank.address.clone();
        WalletServer::new(move |tables| Books::open(tables, Some(address.clone())))
    };
    let mut cluster = Cluster::start(3, service).await?;
    let wallet = WalletClient(cluster.client().await?);

    wallet.sign_up(owner("anna", "anna@example.org")).await?;
    let taken = rejection(wallet.sign_up(owner("anna", "ben@example.org")).await);
    assert_eq!(taken, (Code::AlreadyExists, "the account name is taken".into()));
    wallet.sign_up(owner("ben", "ben@example.org")).await?; // the address was freed

    wallet.top_up(payment("1", "closed", "anna", 7)).await?;
    wallet.top_up(payment("2", "card", "anna", 100)).await?;
    assert_eq!(cents_after(&wallet, "anna", 1).await?, 100);
    wallet.transfer(payment("3", "anna", "ben", 30)).await?;
    assert_eq!(wallet.get(id("ben")).await?.cents, 30, "a transfer waits for its deposit");
    assert_eq!(
        rejection(wallet.transfer(payment("4", "anna", "nobody", 5)).await).0,
        Code::NotFound
    );
    assert_eq!(wallet.get(id("anna")).await?.cents, 70, "and for its refund");
    assert_eq!(
        rejection(wallet.transfer(payment("", "anna", "", 5)).await).0,
        Code::InvalidArgument
    );

    wallet.pay_out(payment("5", "anna", "flaky", 20)).await?;
    wallet.pay_out(payment("6", "anna", "closed", 40)).await?;
    cluster.kill_leader_of("anna").await?;
    assert_eq!(cents_after(&wallet, "anna", 7).await?, 50);
    let statement = wallet.statement(id("anna")).await?.map_ok(|entry| entry.cents);
    assert_eq!(statement.try_collect::<Vec<_>>().await?, [100, -30, -5, 5, -20, -40, 40]);
    let effects = CallFilter { method: Some("Pay".into()), ..CallFilter::default() };
    let paying = async {
        while wallet
            .0
            .list_calls(effects.clone(), None)
            .await
            .map_or(true, |of| of.total > 0 || !of.failed_shards.is_empty())
        {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(PATIENCE, paying).await.expect("the payouts end");
    assert_eq!(bank.close(), ["/charges 100 card anna", "/payouts 20 anna flaky"]);
    cluster.shut_down().await;
    Ok(())
}
