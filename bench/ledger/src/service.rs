//! The service that the benchmarks call.

use breccia::{Combine, Index, Plain, Result, Snapshot, Status, Tables, Transaction};

breccia::include_proto!("ledger.v1");

pub struct Balances {
    balances: Plain<String, Balance>,
    by_cents: Option<Index<i64, String>>,
}

impl Balances {
    pub fn open(tables: &mut Tables) -> Self {
        let balances = tables.plain("balances");
        let index =
            |_| tables.index("by_cents", &balances, |balance: &Balance| Some(balance.cents));
        let by_cents = std::env::var_os("LEDGER_INDEX").map(index);
        Self { balances, by_cents }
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

    fn fill(&self, tx: &mut Transaction, amount: Amount) -> Result<Count> {
        self.add(tx, amount).map(|_| Count { rows: 1 })
    }

    fn get(&self, view: &Snapshot, asked: Amount) -> Result<Balance> {
        Ok(self.balances.get(view, &asked.account)?.unwrap_or_default())
    }

    fn indexed(&self, shard: &Snapshot, most: Count) -> Result<Count> {
        let index = self.by_cents.as_ref();
        let index = index.ok_or_else(|| Status::unimplemented("LEDGER_INDEX is not set"))?;
        let entries = index.scan(shard).take(most.rows as usize);
        Ok(Count { rows: entries.map(|entry| entry.map(|_| 1)).sum::<Result<u64>>()? })
    }
}

impl Combine for Count {
    fn combine(self, other: Self) -> Self {
        Self { rows: self.rows + other.rows }
    }
}
