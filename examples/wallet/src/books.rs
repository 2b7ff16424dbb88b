use breccia::{Effect, Plain, Result, Snapshot, Status, Tables, Transaction, View};
use std::time::Duration;

breccia::include_proto!("wallet.v1");

pub struct Books {
    emails: Plain<String, Owner>,
    accounts: Plain<String, Account>,
    entries: Plain<(String, u64), Entry>,
    holds: Plain<(String, String), Payment>,
    bank: Option<String>,
}

impl Books {
    pub fn open(tables: &mut Tables, bank: Option<String>) -> Self {
        let (emails, accounts) = (tables.plain("emails"), tables.plain("accounts"));
        let (entries, holds) = (tables.plain("entries"), tables.plain("holds"));
        Self { emails, accounts, entries, holds, bank }
    }
    fn account(&self, view: &impl View, name: &str) -> Result<Account> {
        self.accounts.get(view, name)?.ok_or_else(|| Status::not_found("there is no such account"))
    }
    fn book(&self, tx: &mut Transaction, name: &str, sign: i64, p: &Payment) -> Result<Account> {
        let (old, cents) = (self.account(tx, name)?, sign * i64::from(p.cents));
        let new = Account { cents: old.cents + cents, entries: old.entries + 1 };
        if new.cents < 0 {
            return Err(Status::failed_precondition("the balance is too low"));
        }
        self.accounts.put(tx, name, &new);
        self.entries.put(tx, (name, new.entries), &Entry { cents, payment: Some(p.clone()) });
        Ok(new)
    }
    fn end_hold(&self, tx: &mut Transaction, p: &Payment) -> Result<Payment> {
        tx.cancel(&p.id);
        self.holds.take(tx, (&p.from, &p.id))?.ok_or_else(|| Status::not_found("nothing is held"))
    }
    async fn order(&self, path: &str, effect: &Effect, p: &Payment) -> Result<Done> {
        let order = format!("{} {} {}", p.cents, p.from, p.to);
        crate::bank::post(self.bank.as_deref(), path, effect.id(), &order).await.map(|()| Done {})
    }
}

impl Wallet for Books {
    fn sign_up(&self, tx: &mut Transaction, owner: Owner) -> Result<Done> {
        if self.emails.get(tx, &owner.email)?.is_some() {
            return Err(Status::already_exists("the email address is taken"));
        }
        self.emails.put(tx, &owner.email, &owner);
        tx.send().open(owner.clone()).or_else().free_email(owner);
        Ok(Done {})
    }
    fn open(&self, tx: &mut Transaction, owner: Owner) -> Result<Done> {
        if self.accounts.get(tx, &owner.account)?.is_some() {
            return Err(Status::already_exists("the account name is taken"));
        }
        self.accounts.put(tx, &owner.account, &Account::default());
        Ok(Done {})
    }
    fn free_email(&self, tx: &mut Transaction, owner: Owner) -> Result<Done> {
        self.emails.take(tx, &owner.email).map(|_| Done {})
    }
    fn transfer(&self, tx: &mut Transaction, p: Payment) -> Result<Account> {
        tx.send().deposit(p.clone()).or_else().refund(p.clone());
        self.book(tx, &p.from, -1, &p)
    }
    fn deposit(&self, tx: &mut Transaction, p: Payment) -> Result<Account> {
        self.book(tx, &p.to, 1, &p)
    }
    fn refund(&self, tx: &mut Transaction, p: Payment) -> Result<Account> {
        self.book(tx, &p.from, 1, &p)
    }
    fn hold(&self, tx: &mut Transaction, p: Payment) -> Result<Account> {
        if self.holds.get(tx, (&p.from, &p.id))?.is_some() {
            return Err(Status::already_exists("a hold with this ID exists"));
        }
        self.holds.put(tx, (&p.from, &p.id), &p);
        tx.timer(&p.id).after(Duration::from_millis(p.hold_ms.into())).release(p.clone());
        self.book(tx, &p.from, -1, &p)
    }
    fn capture(&self, tx: &mut Transaction, p: Payment) -> Result<Done> {
        let held = self.end_hold(tx, &p)?;
        tx.send().deposit(held.clone()).or_else().refund(held);
        Ok(Done {})
    }
    fn release(&self, tx: &mut Transaction, p: Payment) -> Result<Account> {
        self.end_hold(tx, &p).and_then(|held| self.refund(tx, held))
    }
    fn top_up(&self, tx: &mut Transaction, p: Payment) -> Result<Account> {
        tx.send().charge(p.clone());
        self.account(tx, &p.to)
    }
    fn pay_out(&self, tx: &mut Transaction, p: Payment) -> Result<Account> {
        tx.send().pay(p.clone()).or_else().refund(p.clone());
        self.book(tx, &p.from, -1, &p)
    }
    async fn charge(&self, effect: &Effect, p: Payment) -> Result<Done> {
        self.order("/charges", effect, &p).await?;
        effect.send().deposit(p);
        Ok(Done {})
    }
    async fn pay(&self, effect: &Effect, p: Payment) -> Result<Done> {
        self.order("/payouts", effect, &p).await
    }
    fn get(&self, view: &Snapshot, id: Id) -> Result<Account> {
        self.account(view, &id.account)
    }
    fn statement(&self, view: &Snapshot, id: Id) -> Result<impl Iterator<Item = Result<Entry>>> {
        Ok(self.entries.scan(view, (id.account,)).map(|row| Ok(row?.1)))
    }
}
