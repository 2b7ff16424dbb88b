//! A service with the operations of `breccia-prove`, which judges by it whether the calls of services are
//! linearizable: `make prove SERVICE=1`. Its notes test an index and scheduled calls in backups.

mod faults;

use std::process::ExitCode;

use breccia::{
    Combine, Index, Partition, Plain, Program, Result, Service, Snapshot, Status, Tables,
    Transaction,
};
use breccia_prove::clients::notes::{Listing, MARK_AFTER, Note};
use breccia_prove::clients::service::{Asked, SERVICE, Told};
use breccia_prove::history::{Answer, Value};
use breccia_prove::register::{State, apply};

/// The listings of some shards.
#[derive(Clone, PartialEq, prost::Message)]
struct Listings {
    #[prost(message, repeated, tag = "1")]
    shards: Vec<Listing>,
}

impl Combine for Listings {
    fn combine(mut self, other: Self) -> Self {
        self.shards.extend(other.shards);
        self
    }
}

impl Listings {
    fn whole(self) -> Listing {
        let mut whole = Listing::default();
        for shard in self.shards {
            whole.rows.extend(shard.rows);
            whole.indexed.extend(shard.indexed);
            whole.marked.extend(shard.marked);
        }
        whole
    }
}

struct Register {
    /// Each key has a row here and one in `lengths`, which are always written together.
    values: Plain<String, String>,
    lengths: Plain<String, u64>,
    /// The target of each note.
    notes: Plain<String, String>,
    by_target: Index<String, String>,
    marks: Plain<String, u64>,
}

impl Register {
    fn open(tables: &mut Tables) -> Self {
        let (values, lengths) = (tables.plain("values"), tables.plain("lengths"));
        let notes = tables.plain("notes");
        let by_target = tables.index("notes_by_target", &notes, |to: &String| Some(to.clone()));
        Self { values, lengths, notes, by_target, marks: tables.plain("marks") }
    }

    fn note(&self, tx: &mut Transaction, note: &Note) {
        self.notes.put(tx, &note.key, &note.target);
        tx.after(MARK_AFTER).call(SERVICE, "Mark", note);
    }

    fn list(&self, shard: &Snapshot, prefix: &str) -> Result<Listings> {
        let mut listing = Listing::default();
        for row in self.notes.scan(shard, ()) {
            let (key, target) = row?;
            listing.rows.extend(key.starts_with(prefix).then(|| Note::new(key, target)));
        }
        for entry in self.by_target.scan(shard) {
            let (target, key) = entry?;
            listing.indexed.extend(key.starts_with(prefix).then(|| Note::new(key, target)));
        }
        for row in self.marks.scan(shard, ()) {
            let (key, _) = row?;
            listing.marked.extend(key.starts_with(prefix).then_some(key));
        }
        Ok(Listings { shards: vec![listing] })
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
    let note_key = |note: &Note| Partition::of::<String>("key", &note.key);
    let target = |note: &Note| Partition::of::<String>("target", &note.target);
    let service = Service::new(SERVICE, &[], Register::open)
        .write("Ask", key, Register::ask)
        .read("Read", key, Register::read)
        .write("Note", note_key, |register, tx, note: Note| {
            register.note(tx, &note);
            Ok(())
        })
        .write("Mark", target, |register, tx, note: Note| {
            register.marks.put(tx, &note.target, &1);
            Ok(())
        })
        .reduce(
            "List",
            |register, shard, prefix: String| register.list(shard, &prefix),
            Listings::whole,
        );
    Program::new().with(service).with(faults::service()).run()
}
