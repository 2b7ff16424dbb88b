//! The service that the soak test calls.

use breccia::{Plain, Result, Snapshot, Tables, Transaction};

breccia::include_proto!("ledger.v1");

pub struct Balances {
    balances: Plain<String, Balance>,
}

impl Balances {
    pub fn open(tables: &mut Tables) -> Self {
        Self { balances: tables.plain("balances") }
    }
}

impl Ledger for Balances {
    fn add(&self, tx: &mut Transaction, amount: Amount) -> Result<Balance> {
        let mut balance = self.balances.get(tx, &amount.account)?.unwrap_or_default();
        balance.cents += amount.cents;
        self.balances.put(tx, &amount.account, &balance);
        Ok(balance)
    }

    fn transfer(&self, tx: &mut Transaction, Move { from, to, cents }: Move) -> Result<Balance> {
        tx.send().add(Amount { account: to, cents });
        self.add(tx, Amount { account: from, cents: -cents })
    }

    fn get(&self, view: &Snapshot, asked: Amount) -> Result<Balance> {
        Ok(self.balances.get(view, &asked.account)?.unwrap_or_default())
    }
}
