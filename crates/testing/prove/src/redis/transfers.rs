//! Transfers between accounts by transactions and scripts, and audits of their sum.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use async_trait::async_trait;
use breccia_testkit::redis::Reply;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::sleep;

use super::client::{Client, Command, Failure, Script, command, integer};
use super::{LARGE_MEMBERS, Scenario};

const HASH: &str = "accounts";
const PLAIN_KEYS: usize = 4;
const ACCOUNTS: usize = LARGE_MEMBERS + PLAIN_KEYS;
/// Most transfers in the hash use only this many of its fields, so that they conflict.
const HOT_FIELDS: usize = 4;
const OPENING_BALANCE: i64 = 100;
const PAYERS: u64 = 4;
const AUDITORS: u64 = 1;
/// The longest pause between the reads and the writes of a transaction, which invites conflicts.
const THINK_MS_MAX: u64 = 20;

const TRANSFER: Script = Script {
    source: include_str!("transfer.lua"),
    digest: "b1a991e832facf5300f27dc82979dd3575021857",
};
const AUDIT: Script = Script {
    source: include_str!("audit.lua"),
    digest: "c0adc29e7a6299b5a84c9ae262ae55bfbe55a0c9",
};

#[derive(Default)]
pub(super) struct Transfers {
    counts: Mutex<BTreeMap<Event, u64>>,
}

/// The outcomes that are counted. A transfer counts only if it moved money.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    TransferByExec,
    TransferByEvalsha,
    AuditByExec,
    AuditByEvalsha,
    Conflict,
    FallbackToEval,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Account {
    Field(usize),
    Plain(usize),
}

#[async_trait]
impl Scenario for Transfers {
    fn name(&self) -> &'static str {
        "transfers"
    }

    fn database(&self) -> u8 {
        6
    }

    fn clients(&self) -> u64 {
        PAYERS + AUDITORS
    }

    fn setup(&self) -> Vec<Command> {
        let fields = (0..LARGE_MEMBERS).map(Account::Field);
        let fields = fields.flat_map(|account| [account.field(), OPENING_BALANCE.to_string()]);
        let hash = command(&["HSET", HASH]).into_iter().chain(fields).collect();
        let plain = (0..PLAIN_KEYS).map(|number| Account::Plain(number).write(OPENING_BALANCE));
        plain.chain([hash]).collect()
    }

    async fn round(&self, client: &mut Client, round: u64) -> Result<(), Failure> {
        let uses_script = (round + client.number).is_multiple_of(2);
        let event = if client.number < PAYERS {
            let accounts = Account::pair(&mut client.random);
            let amount_max = client.random.random_range(1..=OPENING_BALANCE);
            match uses_script {
                true => transfer_by_script(client, accounts, amount_max).await?,
                false => transfer_by_transaction(client, accounts, amount_max).await?,
            }
        } else {
            Some(self.audit(client, uses_script).await?)
        };
        if let Some(event) = event {
            *self.counts.lock().entry(event).or_default() += 1;
        }
        Ok(())
    }

    fn final_reads(&self) -> Vec<Command> {
        let plain = command(&["MGET"]).into_iter().chain(plain_keys()).collect();
        vec![command(&["HVALS", HASH]), plain]
    }

    fn check(&self, responses: &[Vec<Reply>]) -> Result<String> {
        let balances = balances(&responses.concat())?;
        check_balances(&balances)?;
        check_progress(&self.counts.lock(), &balances)
    }
}

impl Transfers {
    async fn audit(&self, client: &mut Client, uses_script: bool) -> Result<Event, Failure> {
        let (response, event) = if uses_script {
            let keys: Vec<String> = [HASH.to_owned()].into_iter().chain(plain_keys()).collect();
            let (response, was_cached) = client.evaluate(&AUDIT, &keys, &[]).await?;
            (response, if was_cached { Event::AuditByEvalsha } else { Event::FallbackToEval })
        } else {
            (client.transact(&self.final_reads()).await?.concat(), Event::AuditByExec)
        };
        let checked = balances(&response).and_then(|balances| check_balances(&balances));
        let method = if uses_script { "a script" } else { "EXEC" };
        checked
            .map_err(|error| Failure::Unexpected(format!("in an audit by {method}, {error}")))?;
        Ok(event)
    }
}

async fn transfer_by_script(
    client: &mut Client,
    [from, to]: [Account; 2],
    amount_max: i64,
) -> Result<Option<Event>, Failure> {
    let arguments = [from.field(), to.field(), amount_max.to_string()];
    let (response, was_cached) =
        client.evaluate(&TRANSFER, &[from.key(), to.key()], &arguments).await?;
    match response.as_slice() {
        [Reply::Number(0..)] if !was_cached => Ok(Some(Event::FallbackToEval)),
        [Reply::Number(0)] => Ok(None),
        [Reply::Number(1..)] => Ok(Some(Event::TransferByEvalsha)),
        other => Err(Failure::unexpected("the transfer script", other)),
    }
}

/// Writes absolute balances, so that a conflict that `WATCH` misses changes the sum.
async fn transfer_by_transaction(
    client: &mut Client,
    [from, to]: [Account; 2],
    amount_max: i64,
) -> Result<Option<Event>, Failure> {
    client.expect_status(&["WATCH", &from.key(), &to.key()], "OK").await?;
    let (source, target) = (from.read(client).await?, to.read(client).await?);
    let amount = source.min(amount_max);
    if amount == 0 {
        return client.expect_status(&["UNWATCH"], "OK").await.map(|()| None);
    }
    sleep(Duration::from_millis(client.random.random_range(0..=THINK_MS_MAX))).await;
    let writes = [from.write(source - amount), to.write(target.saturating_add(amount))];
    let responses = client.transact_watched(&writes).await?;
    Ok(Some(if responses.is_some() { Event::TransferByExec } else { Event::Conflict }))
}

impl Account {
    /// Chooses two different accounts.
    fn pair(random: &mut StdRng) -> [Self; 2] {
        let mut choose = || match random.random_range(0..8) {
            0 => Self::Field(random.random_range(0..LARGE_MEMBERS)),
            1..4 => Self::Field(random.random_range(0..HOT_FIELDS)),
            _ => Self::Plain(random.random_range(0..PLAIN_KEYS)),
        };
        loop {
            let (from, to) = (choose(), choose());
            if from != to {
                return [from, to];
            }
        }
    }

    fn key(self) -> String {
        match self {
            Self::Field(_) => HASH.to_owned(),
            Self::Plain(number) => format!("account-{number}"),
        }
    }

    /// The account's field in the hash, which is empty for a plain key.
    fn field(self) -> String {
        match self {
            Self::Field(number) => format!("field-{number}"),
            Self::Plain(_) => String::new(),
        }
    }

    async fn read(self, client: &mut Client) -> Result<i64, Failure> {
        let read = match self {
            Self::Field(_) => command(&["HGET", HASH, &self.field()]),
            Self::Plain(_) => command(&["GET", &self.key()]),
        };
        let response = client.ask(&read).await?;
        let balance = response.first().and_then(integer).filter(|balance| *balance >= 0);
        balance.ok_or_else(|| Failure::unexpected(&read.join(" "), &response))
    }

    fn write(self, balance: i64) -> Command {
        match self {
            Self::Field(_) => command(&["HSET", HASH, &self.field(), &balance.to_string()]),
            Self::Plain(_) => command(&["SET", &self.key(), &balance.to_string()]),
        }
    }
}

fn plain_keys() -> impl Iterator<Item = String> {
    (0..PLAIN_KEYS).map(|number| Account::Plain(number).key())
}

/// Parses the balances in nested arrays.
fn balances(response: &[Reply]) -> Result<Vec<i64>> {
    let values = response.iter().filter(|reply| !matches!(reply, Reply::Array(_)));
    let parse = |reply| match integer(reply) {
        Some(balance) => Ok(balance),
        None => bail!("an account holds {reply} instead of a balance"),
    };
    values.map(parse).collect()
}

/// Checks the balances of all accounts, which were read at one instant.
fn check_balances(balances: &[i64]) -> Result<()> {
    let count = balances.len();
    ensure!(count == ACCOUNTS, "there are {count} accounts instead of {ACCOUNTS}");
    if let Some(balance) = balances.iter().find(|balance| **balance < 0) {
        bail!("an account has the negative balance {balance}");
    }
    let sum: i128 = balances.iter().copied().map(i128::from).sum();
    let expected = i128::from(OPENING_BALANCE) * i128::try_from(ACCOUNTS)?;
    ensure!(sum == expected, "the sum of the balances is {sum} instead of {expected}");
    Ok(())
}

/// Checks that every kind of transfer and audit succeeded, and returns a summary.
fn check_progress(counts: &BTreeMap<Event, u64>, balances: &[i64]) -> Result<String> {
    let count = |event| counts.get(&event).copied().unwrap_or(0);
    let required = [
        (Event::TransferByExec, "transfers by EXEC"),
        (Event::TransferByEvalsha, "transfers by EVALSHA"),
        (Event::AuditByExec, "audits by EXEC"),
        (Event::AuditByEvalsha, "audits by EVALSHA"),
    ];
    let optional = [(Event::Conflict, "conflicts"), (Event::FallbackToEval, "fallbacks to EVAL")];
    for (event, name) in required {
        ensure!(count(event) > 0, "no {name} succeeded");
    }
    let has_moved = balances.iter().any(|balance| *balance != OPENING_BALANCE);
    ensure!(has_moved, "transfers were acknowledged, but no balance has changed");
    let all = required.into_iter().chain(optional);
    Ok(all.map(|(event, name)| format!("{} {name}", count(event))).collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The balances after the first two accounts have changed by these amounts.
    fn changed(first: i64, second: i64) -> Vec<i64> {
        let mut balances = vec![OPENING_BALANCE; ACCOUNTS];
        balances[0] += first;
        balances[1] += second;
        balances
    }

    #[test]
    fn a_transfer_may_empty_an_account() -> Result<()> {
        check_balances(&changed(-OPENING_BALANCE, OPENING_BALANCE))
    }

    #[test]
    fn each_violation_is_reported() {
        for (checked, expected) in [
            (check_balances(&changed(-1, 0)), "the sum of the balances is 20399"),
            (check_balances(&changed(0, 1)), "the sum of the balances is 20401"),
            (check_balances(&changed(-101, 101)), "the negative balance -1"),
            (check_balances(&changed(-100, 100)[1..]), "there are 203 accounts"),
            (balances(&[Reply::Array(1), Reply::Null]).map(drop), "holds (nil)"),
        ] {
            let error = checked.expect_err(expected).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn a_run_fails_unless_every_kind_of_request_succeeded_and_money_moved() {
        use Event::{AuditByEvalsha, AuditByExec, TransferByEvalsha, TransferByExec};
        let events = [TransferByExec, TransferByEvalsha, AuditByExec, AuditByEvalsha];
        let counts = BTreeMap::from(events.map(|event| (event, 1)));
        assert!(check_progress(&counts, &changed(-1, 1)).is_ok());
        assert!(check_progress(&counts, &changed(0, 0)).is_err());
        for event in events {
            let mut counts = counts.clone();
            counts.remove(&event);
            assert!(check_progress(&counts, &changed(-1, 1)).is_err(), "{event:?}");
        }
    }
}
