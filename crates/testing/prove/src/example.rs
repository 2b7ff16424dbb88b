//! The example services whose state is audited at the end of a run, and in every backup.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use breccia_client::Client;
use tokio::time::{sleep, timeout};

use crate::bank::Bank;
use crate::clients::Address;
use crate::retry::until_passed;
use crate::tickets::{self, Tickets};
use crate::wallet::{self, Wallet};
use crate::workload::WorkloadConfig;

/// How long a restored node is observed before its effects are resumed.
const HELD_FOR: Duration = Duration::from_millis(300);

/// An example service that the nodes run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Example {
    /// `examples/wallet`, which uses sends, timers, effects and watches.
    Wallet,
    /// `examples/tickets`, which uses a workflow with a join.
    Tickets,
}

/// The running clients of an example.
pub(crate) enum ExampleClients {
    Wallet(Wallet),
    Tickets(Tickets),
}

/// The audit of a node that is restored from a backup.
pub(crate) struct RestoreAudit {
    bank: Bank,
    expected: Expected,
}

enum Expected {
    Wallet(wallet::Expected),
    Tickets(tickets::Expected),
}

impl ExampleClients {
    pub(crate) async fn start(
        example: Example,
        nodes: &[Address],
        bank: Bank,
        config: &WorkloadConfig,
    ) -> Result<Self> {
        let client = connect(nodes).await?;
        Ok(match example {
            Example::Wallet => Self::Wallet(Wallet::start(client, bank, config).await?),
            Example::Tickets => Self::Tickets(Tickets::start(client, bank, config)),
        })
    }

    /// Returns the wrong responses that were received since the last call.
    pub(crate) fn take_unexpected(&self) -> Vec<String> {
        match self {
            Self::Wallet(wallet) => wallet.take_unexpected(),
            // The audit compares each response with the state of its order.
            Self::Tickets(_) => Vec::new(),
        }
    }

    /// Prepares the audit of a backup that begins after this call.
    pub(crate) async fn before_backup(&self) -> Result<RestoreAudit> {
        Ok(match self {
            Self::Wallet(wallet) => {
                let (bank, expected) = wallet.branch().await?;
                RestoreAudit { bank, expected: Expected::Wallet(expected) }
            }
            // Another order may win a seat on the restored node, so its bank has its own records.
            Self::Tickets(tickets) => {
                let expected = Expected::Tickets(tickets.expected());
                RestoreAudit { bank: Bank::open(false).await?, expected }
            }
        })
    }

    /// Stops the clients, waits until the audit passes, and returns its totals.
    pub(crate) async fn finish(&mut self, within: Duration) -> Result<String> {
        Ok(match self {
            Self::Wallet(wallet) => wallet.finish(within).await?.to_string(),
            Self::Tickets(tickets) => tickets.finish(within).await?.to_string(),
        })
    }
}

impl RestoreAudit {
    /// The environment variable that directs the restored node to its bank.
    pub(crate) fn variable(&self) -> (String, String) {
        self.bank.variable()
    }

    /// Checks that the node holds its effects until `resume` runs, and then completes everything
    /// that was under way in the backup.
    pub(crate) async fn run(
        &self,
        node: Address,
        resume: impl Future<Output = Result<String>>,
        within: Duration,
    ) -> Result<()> {
        let client = connect(&[node]).await?;
        sleep(HELD_FOR).await;
        ensure!(!self.bank.was_called(), "the restored node called the bank before `calls resume`");
        timeout(within, resume).await.context("`calls resume` timed out")??;
        let audit = async || match &self.expected {
            Expected::Wallet(expected) => expected.audit(client.clone(), &self.bank).await,
            Expected::Tickets(expected) => expected.audit(client.clone(), &self.bank).await,
        };
        until_passed(within, audit).await
    }
}

pub(crate) async fn connect(nodes: &[Address]) -> Result<Client> {
    Ok(Client::connect(nodes.iter().map(|node| node.http.to_string())).await?)
}
