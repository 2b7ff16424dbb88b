//! The functions of the service in `bank.proto`.

#![allow(unreachable_pub, reason = "generated code is public")]

use std::time::Duration;

use breccia::{Cluster, Combine, Effect, Plain, Result, Service, Snapshot, Status, Tables};
use breccia::{Transaction, View};

breccia::include_proto!("bank.v1");

pub(crate) const MONTH: Duration = Duration::from_secs(30 * 24 * 60 * 60);

pub(crate) struct Accounts(Plain<String, Account>);

pub(crate) fn service() -> Service<Accounts> {
    BankServer::new(|tables: &mut Tables| Accounts(tables.plain("accounts")))
}

pub(crate) fn id(name: &str) -> Id {
    Id { name: name.to_owned() }
}

pub(crate) fn account(name: &str, cents: i64) -> Account {
    Account { name: name.to_owned(), cents, ..Account::default() }
}

pub(crate) fn moving(from: &str, to: &str, cents: i64) -> Move {
    Move { from: from.to_owned(), to: to.to_owned(), cents }
}

impl Combine for Sum {
    fn combine(self, other: Self) -> Self {
        Self { cents: self.cents + other.cents }
    }
}

impl Accounts {
    fn find(&self, view: &impl View, name: &str) -> Result<Account> {
        self.0.get(view, name)?.ok_or_else(|| Status::not_found(format!("{name} has no account")))
    }

    fn book(&self, tx: &mut Transaction<'_>, name: &str, cents: i64) -> Result<Done> {
        let mut account = self.find(tx, name)?;
        account.cents += cents;
        self.0.put(tx, name, &account);
        Ok(Done {})
    }
}

impl Bank for Accounts {
    fn deposit(&self, tx: &mut Transaction<'_>, request: Move) -> Result<Done> {
        if self.find(tx, &request.to)?.labels.contains_key("frozen") {
            return Err(Status::unavailable("the account is frozen"));
        }
        self.book(tx, &request.to, request.cents)
    }

    async fn pay(&self, effect: &Effect, request: Move) -> Result<Done> {
        tokio::time::sleep(Duration::from_millis(1)).await;
        effect.send().deposit(moving("", "fees", 1));
        match request.to.as_str() {
            "nowhere" => Err(Status::failed_precondition("the other bank declined")),
            _ => Ok(Done {}),
        }
    }

    fn put(&self, tx: &mut Transaction<'_>, account: Account) -> Result<Account> {
        let edits = self.0.get(tx, &account.name)?.unwrap_or_default().edits + 1;
        let account = Account { edits, ..account };
        self.0.put(tx, &account.name, &account);
        Ok(account)
    }

    fn put_each(&self, tx: &mut Transaction<'_>, account: Account) -> Result<Sum> {
        Ok(Sum { cents: self.put(tx, account)?.cents })
    }

    fn get(&self, view: &Snapshot<'_>, request: Id) -> Result<Account> {
        self.find(view, &request.name)
    }

    fn get_all(&self, view: &Snapshot<'_>, request: Ids) -> Result<Sum> {
        let cents = request.names.iter().map(|name| Ok(self.find(view, name)?.cents));
        Ok(Sum { cents: cents.sum::<Result<_>>()? })
    }

    /// Reads the rows of another key, which is a mistake.
    fn peek(&self, view: &Snapshot<'_>, request: Move) -> Result<Account> {
        self.find(view, &request.to)
    }

    fn transfer(&self, tx: &mut Transaction<'_>, request: Move) -> Result<Done> {
        let refund = moving("", &request.from, request.cents);
        tx.send().deposit(request.clone()).or_else().deposit(refund);
        self.book(tx, &request.from, -request.cents)
    }

    fn pay_out(&self, tx: &mut Transaction<'_>, request: Move) -> Result<Done> {
        let refund = moving("", &request.from, request.cents);
        tx.send().pay(request.clone()).or_else().deposit(refund);
        self.book(tx, &request.from, -request.cents)
    }

    fn save(&self, tx: &mut Transaction<'_>, request: Move) -> Result<Done> {
        tx.timer("saving").every(MONTH).transfer(request);
        Ok(Done {})
    }

    fn stop_saving(&self, tx: &mut Transaction<'_>, _: Id) -> Result<Done> {
        tx.cancel("saving").then_some(Done {}).ok_or_else(|| Status::not_found("there is no plan"))
    }

    async fn gift(&self, cluster: &Cluster, request: Move) -> Result<Done> {
        cluster.deposit(request).await
    }

    fn total(&self, view: &Snapshot<'_>, _: Done) -> Result<Sum> {
        let cents = self.0.scan(view, ()).map(|row| Ok(row?.1.cents));
        Ok(Sum { cents: cents.sum::<Result<_>>()? })
    }
}
