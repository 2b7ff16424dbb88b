//! The anomalies that Martin Kleppmann's Hermitage tests with reads by key. A transaction runs its
//! rival inside its own closure, which fixes their interleaving.

use anyhow::{Result, bail};

use super::client::{Bank, Runs};

#[tokio::test(flavor = "multi_thread")]
async fn transactions_that_read_by_key_show_no_anomaly() -> Result<()> {
    let bank = Bank::open().await?;
    write_cycle(&bank).await?;
    aborted_read(&bank).await?;
    intermediate_read(&bank).await?;
    circular_information_flow(&bank).await?;
    observed_transaction_vanishes(&bank).await?;
    lost_update(&bank).await?;
    read_skew(&bank).await?;
    write_skew(&bank).await
}

/// G0.
async fn write_cycle(bank: &Bank) -> Result<()> {
    let writing = bank.client.transaction(async |tx| {
        tx.put(&bank.table, "a", "11");
        bank.set(12, 22).await?;
        tx.put(&bank.table, "b", "21");
        anyhow::Ok(())
    });
    writing.await?;
    assert_eq!(bank.both().await?, [11, 21]);
    for _ in 0..10 {
        futures::try_join!(bank.set(1, 1), bank.set(2, 2))?;
        let [a, b] = bank.both().await?;
        assert_eq!(a, b);
    }
    Ok(())
}

/// G1a.
async fn aborted_read(bank: &Bank) -> Result<()> {
    bank.set(10, 20).await?;
    let aborting = bank.client.transaction(async |tx| -> Result<()> {
        tx.multi_get(&bank.table, ["a", "b"]).await?;
        tx.put(&bank.table, "a", "101");
        assert_eq!(bank.both().await?, [10, 20]);
        bail!("aborted")
    });
    assert_eq!(aborting.await.expect_err("aborts").to_string(), "aborted");
    assert_eq!(bank.both().await?, [10, 20]);
    Ok(())
}

/// G1b.
async fn intermediate_read(bank: &Bank) -> Result<()> {
    bank.set(10, 20).await?;
    let writing = bank.client.transaction(async |tx| {
        tx.put(&bank.table, "a", "101");
        assert_eq!(bank.both().await?, [10, 20]);
        tx.put(&bank.table, "a", "11");
        anyhow::Ok(())
    });
    writing.await?;
    assert_eq!(bank.both().await?, [11, 20]);
    Ok(())
}

/// G1c. The rival commits first, so only the outer transaction may see the other's write.
async fn circular_information_flow(bank: &Bank) -> Result<()> {
    bank.set(10, 20).await?;
    let runs = Runs::default();
    let outer = bank.client.transaction(async |tx| {
        tx.put(&bank.table, "a", "11");
        let b = bank.read(&tx, "b").await?;
        if runs.is_first() {
            let rival = bank.client.transaction(async |tx| {
                tx.put(&bank.table, "b", "22");
                bank.read(&tx, "a").await
            });
            assert_eq!(rival.await?, 10);
        }
        anyhow::Ok(b)
    });
    assert_eq!(outer.await?, 22);
    Ok(())
}

/// OTV.
async fn observed_transaction_vanishes(bank: &Bank) -> Result<()> {
    bank.set(11, 19).await?;
    let runs = Runs::default();
    let reading = bank.client.transaction(async |tx| {
        let before = [bank.read(&tx, "a").await?, bank.read(&tx, "b").await?];
        if runs.is_first() {
            bank.set(12, 18).await?;
        }
        assert_eq!([bank.read(&tx, "a").await?, bank.read(&tx, "b").await?], before);
        anyhow::Ok(before)
    });
    assert_eq!(reading.await?, [12, 18]);
    Ok(())
}

/// P4.
async fn lost_update(bank: &Bank) -> Result<()> {
    bank.set(10, 20).await?;
    let runs = Runs::default();
    let incrementing = bank.client.transaction(async |tx| {
        let a = bank.read(&tx, "a").await?;
        if runs.is_first() {
            bank.set(a + 1, 20).await?;
        }
        tx.put(&bank.table, "a", (a + 1).to_string());
        anyhow::Ok(())
    });
    incrementing.await?;
    assert_eq!(bank.both().await?, [12, 20]);
    Ok(())
}

/// G-single.
async fn read_skew(bank: &Bank) -> Result<()> {
    bank.set(10, 20).await?;
    let runs = Runs::default();
    let summing = bank.client.transaction(async |tx| {
        let a = bank.read(&tx, "a").await?;
        if runs.is_first() {
            bank.set(12, 18).await?;
        }
        anyhow::Ok(a + bank.read(&tx, "b").await?)
    });
    assert_eq!(summing.await?, 30);
    Ok(())
}

/// G2-item. Each transaction empties its account only if the other account is not empty.
async fn write_skew(bank: &Bank) -> Result<()> {
    bank.set(10, 20).await?;
    let runs = Runs::default();
    let outer = bank.client.transaction(async |tx| {
        if bank.read(&tx, "b").await? > 0 {
            tx.put(&bank.table, "a", "0");
        }
        if runs.is_first() {
            let rival = bank.client.transact().check(&bank.table, "a", Some("10".into()));
            rival.put(&bank.table, "b", "0").await?;
        }
        anyhow::Ok(())
    });
    outer.await?;
    assert_eq!(bank.both().await?, [10, 0]);
    Ok(())
}
