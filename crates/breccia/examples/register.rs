//! A service with the operations of `breccia-prove`, which judges by it whether the calls of services are
//! linearizable: `make prove SERVICE=1`.

use std::process::ExitCode;

use breccia::{Partition, Plain, Program, Result, Service, Snapshot, Status, Tables, Transaction};
use breccia_prove::clients::service::{Asked, SERVICE, Told};
use breccia_prove::history::{Answer, Value};
use breccia_prove::register::{State, apply};

/// Each key has two rows, which are always written together.
struct Register {
    values: Plain<String, String>,
    lengths: Plain<String, u64>,
}

impl Register {
    fn open(tables: &mut Tables) -> Self {
        Self { values: tables.plain("values"), lengths: tables.plain("lengths") }
    }

    fn ask(&self, tx: &mut Transaction, asked: Asked) -> Result<Told> {
        let state = self.state(tx, &asked.key)?;
        let refused = || Status::failed_precondition("the operation does not apply to this value");
        let (after, answer) = apply(&state, &asked.call()).ok_or_else(refused)?;
        match after {
            after if after == state => {}
            Some(value) => {
                self.values.put(tx, &asked.key, &value.to_string());
                self.lengths.put(tx, &asked.key, &(value.len() as u64));
            }
            None => {
                self.values.take(tx, &asked.key)?;
                self.lengths.take(tx, &asked.key)?;
            }
        }
        Ok(Told::from(&answer))
    }

    fn read(&self, view: &Snapshot, asked: Asked) -> Result<Told> {
        let state = self.state(view, &asked.key)?;
        Ok(Told::from(&Answer::Found(state)))
    }

    fn state(&self, view: &impl breccia::View, key: &String) -> Result<State> {
        let (value, length) = (self.values.get(view, key)?, self.lengths.get(view, key)?);
        assert_eq!(value.as_ref().map(|value| value.len() as u64), length, "half a commit");
        Ok(value.map(Value::from))
    }
}

fn main() -> ExitCode {
    let key = |asked: &Asked| Partition::of::<String>("key", &asked.key);
    let service = Service::new(SERVICE, &[], Register::open).write("Ask", key, Register::ask).read(
        "Read",
        key,
        Register::read,
    );
    Program::new().with(service).run()
}
