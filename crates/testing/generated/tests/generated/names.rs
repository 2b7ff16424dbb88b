//! A program from before sends existed keeps compiling, whatever names it uses.

#![allow(dead_code, unreachable_pub, reason = "generated code is public, and partly unused")]

use std::time::Duration;

use breccia::{Cluster, Plain, Result, Snapshot, Tables, Transaction};

breccia::include_proto!("names.v1");

pub struct PostSends(u8);

struct Counts(Plain<String, u64>);

impl Counts {
    fn add(&self, tx: &mut Transaction<'_>, to: &str, more: u64) -> Result<Sent> {
        let count = self.0.get(tx, to)?.unwrap_or_default() + more;
        self.0.put(tx, to, &count);
        Ok(Sent { count })
    }
}

impl Mail for Counts {
    fn send(&self, tx: &mut Transaction<'_>, MailSends { to }: MailSends) -> Result<Sent> {
        tx.after(Duration::from_secs(1)).or_else(Effect { to: to.clone() });
        tx.after(Duration::from_secs(1)).every(Timer { to: to.clone() });
        self.add(tx, &to, 1)
    }

    /// The methods of a trait are available even if its name is taken.
    fn call(&self, tx: &mut Transaction<'_>, Outgoing { to }: Outgoing) -> Result<Sent> {
        tx.send().send(MailSends { to: to.clone() }).or_else().or_else(Effect { to: to.clone() });
        tx.send().r#type(watches::Keyed { to: to.clone() });
        tx.send().deliver(Timer { to: to.clone() });
        tx.send().stamp(Timer { to });
        Ok(Sent::default())
    }

    fn or_else(&self, tx: &mut Transaction<'_>, request: Effect) -> Result<Sent> {
        self.add(tx, &request.to, 10)
    }

    fn every(&self, tx: &mut Transaction<'_>, request: Timer) -> Result<Sent> {
        self.add(tx, &request.to, 100)
    }

    fn r#type(&self, tx: &mut Transaction<'_>, request: watches::Keyed) -> Result<Sent> {
        self.add(tx, &request.to, 1_000)
    }

    fn watch(&self, view: &Snapshot<'_>, request: Timer) -> Result<Sent> {
        Ok(Sent { count: self.0.get(view, &request.to)?.unwrap_or_default() })
    }

    async fn internal(&self, cluster: &Cluster, request: Timer) -> Result<Sent> {
        cluster.watch(request).await
    }
}

fn methods_with_the_names_of_builders_compile(tx: &Transaction<'_>) -> Result<Sent> {
    tx.send().join(ClubAloneClient::default()).then().then(Timer::default());
    tx.result().of()
}

#[test]
fn the_names_of_a_program_take_precedence_over_generated_ones() -> Result<()> {
    let mut mail = MailServer::new(|tables: &mut Tables| Counts(tables.plain("counts"))).alone();
    mail.client().call(Outgoing { to: "anna".to_owned() })?;
    let anna = Timer { to: "anna".to_owned() };
    assert_eq!(mail.call::<Sent>("Watch", anna.clone())?.count, 1_001);
    mail.advance(Duration::from_secs(1));
    assert_eq!(mail.call::<Sent>("Watch", anna)?.count, 1_111);
    Ok(())
}
