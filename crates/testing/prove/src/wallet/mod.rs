//! Clients that move money in `examples/wallet`, which tests sends, timers, effects and watches.
//!
//! Every payment has a unique ID, and appears with it in the statements of its accounts. The
//! [`audit`] compares those statements with each other, with the responses that the clients
//! received, and with the records of the [`Bank`].

mod audit;
mod payer;
mod watcher;

#[allow(unreachable_pub, clippy::all, clippy::restriction, reason = "generated code")]
mod proto {
    breccia_client::include_proto!("wallet.v1");
}

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use breccia_client::Client;
use futures::TryStreamExt;
use parking_lot::Mutex;
use tokio::task::JoinSet;

use self::audit::{Acknowledged, Audit, Scope, Statement, Totals};
use self::proto::{Account, Id, Owner, WalletClient};
use crate::bank::Bank;
use crate::retry::until_passed;
use crate::workload::{WorkloadConfig, key_in_shard};

/// Two accounts in each shard, so that sends stay within a shard as well as cross shards.
const ACCOUNTS_PER_SHARD: u64 = 2;
const PAYERS: u64 = 3;

/// The running clients of the wallet.
pub(crate) struct Wallet {
    shared: Arc<Shared>,
    bank: Bank,
    payers: JoinSet<()>,
    /// The watchers run until the wallet is dropped.
    _watchers: JoinSet<()>,
}

/// The state that all clients share.
struct Shared {
    client: WalletClient,
    accounts: Vec<String>,
    acknowledged: Mutex<Acknowledged>,
    /// The last state that the watch of each account received.
    watched: Mutex<BTreeMap<String, Account>>,
    unexpected: Mutex<Vec<String>>,
    is_stopping: AtomicBool,
}

/// What a backup must contain.
pub(crate) struct Expected {
    accounts: Vec<String>,
    acknowledged: Acknowledged,
}

impl Wallet {
    /// Opens the accounts, and starts the clients.
    pub(crate) async fn start(client: Client, bank: Bank, config: &WorkloadConfig) -> Result<Self> {
        let client = WalletClient(client);
        let mut accounts = Vec::new();
        for shard in 0..config.shards {
            for number in 0..ACCOUNTS_PER_SHARD {
                let account = key_in_shard("account", number, (shard, config.shards)).to_string();
                let email = format!("{account}@example.org");
                client.sign_up(Owner { account: account.clone(), email }).await?;
                accounts.push(account);
            }
        }
        let shared = Arc::new(Shared {
            client,
            accounts,
            acknowledged: Mutex::default(),
            watched: Mutex::default(),
            unexpected: Mutex::default(),
            is_stopping: AtomicBool::new(false),
        });
        let watch = |account: &String| watcher::watch(Arc::clone(&shared), account.clone());
        let watchers = shared.accounts.iter().map(watch).collect();
        let pay = |number| payer::pay(Arc::clone(&shared), number, config.seed, config.pause());
        let payers = (0..PAYERS).map(pay).collect();
        Ok(Self { shared, bank, payers, _watchers: watchers })
    }

    /// Returns the wrong responses that were received since the last call.
    pub(crate) fn take_unexpected(&self) -> Vec<String> {
        std::mem::take(&mut self.shared.unexpected.lock())
    }

    /// The payments that have been acknowledged so far.
    fn acknowledged(&self) -> Acknowledged {
        self.shared.acknowledged.lock().clone()
    }

    /// Returns a bank for a restored node, and what a backup that begins now must contain. The two
    /// banks share their records, so an effect that runs in both must have the same ID in both.
    pub(crate) async fn branch(&self) -> Result<(Bank, Expected)> {
        let (accounts, acknowledged) = (self.shared.accounts.clone(), self.acknowledged());
        Ok((self.bank.branch().await?, Expected { accounts, acknowledged }))
    }

    /// Stops the payers, and waits until the audit passes and every watch has the last state.
    pub(crate) async fn finish(&mut self, within: Duration) -> Result<Totals> {
        self.shared.is_stopping.store(true, Ordering::SeqCst);
        while let Some(ended) = self.payers.join_next().await {
            ended.context("a payer failed")?;
        }
        let (shared, acknowledged) = (&self.shared, self.acknowledged());
        let totals = until_passed(within, async || {
            let statements = statements(&shared.client, &shared.accounts).await?;
            let (orders, scope) = (self.bank.orders(), Scope::Everything);
            let audit = Audit {
                statements: &statements,
                acknowledged: &acknowledged,
                orders: &orders,
                scope,
            };
            let totals = audit.run()?;
            for (name, Statement { account, .. }) in &statements {
                let watched = shared.watched.lock().get(name).copied();
                ensure!(
                    watched == Some(*account),
                    "{name} is {account:?}, but its watch ended on {watched:?}"
                );
            }
            Ok(totals)
        });
        let totals = totals.await?;
        ensure!(totals.has_every_kind(), "too few payments were made: {totals}");
        Ok(totals)
    }
}

impl Expected {
    /// Checks that a restored node has completed every payment in its backup.
    pub(crate) async fn audit(&self, client: Client, bank: &Bank) -> Result<()> {
        let statements = &statements(&WalletClient(client), &self.accounts).await?;
        let (acknowledged, orders) = (&self.acknowledged, &bank.orders());
        Audit { statements, acknowledged, orders, scope: Scope::Backup }.run().map(drop)
    }
}

async fn statements(
    client: &WalletClient,
    accounts: &[String],
) -> Result<BTreeMap<String, Statement>> {
    let mut statements = BTreeMap::new();
    for name in accounts {
        let id = || Id { account: name.clone() };
        let entries = client.statement(id()).await?.try_collect().await?;
        statements.insert(name.clone(), Statement { account: client.get(id()).await?, entries });
    }
    Ok(statements)
}
