//! Compares a release with a stored schema, and merges the two. This code performs no I/O.

use super::Conflict;
use super::description::{Description, MethodType, TableType};
use super::fields::Retyped;

/// A change that is a conflict if the cluster holds data that it affects.
#[derive(Debug, Clone)]
pub(super) struct Suspect {
    pub(super) conflict: Conflict,
    /// Distinguishes the change from others under the same name, so that accepting one does not
    /// accept another.
    pub(super) change: String,
    pub(super) affects: Affected,
}

/// The data that a change affects.
#[derive(Debug, Clone)]
pub(super) enum Affected {
    /// The change is a conflict regardless of the data.
    Always,
    /// All rows of a table.
    Rows { table: String },
    /// The rows of a table that have certain values in a field.
    Values { table: String, field: Retyped },
    /// The stored calls of a method, which would be misread.
    Requests { method: String },
    /// The stored calls of a method, which could not run.
    Calls { method: String },
}

impl Suspect {
    fn new(service: &str, name: String, change: String, affects: Affected) -> Self {
        let (service, problem, remedy) = (service.to_owned(), String::new(), String::new());
        let conflict = Conflict { name, service, problem, remedy, can_accept: true };
        Self { conflict, change, affects }
    }

    fn explain(mut self, problem: String, remedy: impl Into<String>) -> Self {
        (self.conflict.problem, self.conflict.remedy) = (problem, remedy.into());
        self
    }

    pub(super) fn is_accepted_in(&self, stored: &Description) -> bool {
        stored.accepted.get(&self.conflict.name) == Some(&self.change)
    }
}

/// Lists the changes in a release under which data could be misread or calls could be stranded.
pub(super) fn suspects(service: &str, stored: &Description, new: &Description) -> Vec<Suspect> {
    let mut suspects = Vec::new();
    for (name, old) in &stored.tables {
        let Some(table) = new.tables.get(name) else { continue };
        if old.index_of.is_some() != table.index_of.is_some() {
            let problem = match old.index_of {
                Some(_) => format!("{name:?} is an index, but the release declares it as a table"),
                None => format!("{name:?} is a table, but the release declares it as an index"),
            };
            let conflict = Conflict::over_name(service, name, problem);
            suspects.push(Suspect { conflict, change: String::new(), affects: Affected::Always });
            continue;
        }
        suspects.extend(of_key(service, name, old, table));
        suspects.extend(of_buckets(service, name, old, new));
        let retyped = old.fields.retyped_in(&table.fields);
        suspects.extend(retyped.into_iter().map(|field| of_value(service, name, field)));
    }
    for (name, old) in &stored.methods {
        let successor = new.methods.get(new.current_name(name));
        // A release that has started must be able to restart, even if older nodes have scheduled
        // calls to the method since then.
        if old.is_removed && successor.is_none() {
            continue;
        }
        match successor.filter(|method| method.is_effect == old.is_effect) {
            None => suspects.push(of_missing(service, name, old)),
            Some(method) => {
                let retyped = old.request.retyped_in(&method.request);
                suspects.extend(retyped.iter().map(|field| of_request(service, name, field)));
            }
        }
    }
    suspects
}

fn of_key(service: &str, name: &str, stored: &TableType, table: &TableType) -> Option<Suspect> {
    let (mut old, mut new) = (stored.key.clone()?, table.key.clone()?);
    let (subject, remedy) = match table.index_of {
        // An index that moves to another table is rebuilt.
        Some(_) if table.index_of != stored.index_of => return None,
        // The rest of an entry's key is the key of its row, which is checked with its table.
        Some(_) => {
            (old, new) = (old.first(), new.first());
            ("the indexed value of", "restore the type, or give the index a new name")
        }
        None => ("the key of table", "restore the type, or copy the rows into a new table"),
    };
    if new.reads(&old) {
        return None;
    }
    let affects = Affected::Rows { table: name.to_owned() };
    let suspect = Suspect::new(service, format!("{name}/key"), new.to_string(), affects);
    Some(suspect.explain(format!("{subject} {name:?} changed type from {old} to {new}"), remedy))
}

fn of_buckets(service: &str, name: &str, stored: &TableType, new: &Description) -> Option<Suspect> {
    let moved = stored.partitioning.iter().filter_map(|(method, old)| {
        let method = new.current_name(method);
        let now = new.partitioning.get(method).filter(|now| now.moves_keys_of(old))?;
        Some(format!("{method} changed from {old} to {now}"))
    });
    let change = moved.collect::<Vec<_>>().join(", ");
    if change.is_empty() {
        return None;
    }
    let problem = format!("calls would not find their rows in table {name:?}, because {change}");
    let remedy = "restore `key` and `buckets`, or export the rows and write them to a new table \
                  through the service's methods";
    let affects = Affected::Rows { table: name.to_owned() };
    Some(Suspect::new(service, format!("{name}/buckets"), change, affects).explain(problem, remedy))
}

fn of_value(service: &str, table: &str, field: Retyped) -> Suspect {
    let Retyped { path, name, old, new, .. } = field.clone();
    let problem = format!(
        "the field {name:?} of table {table:?} changed type from {old} to {new} (field number \
         {path})"
    );
    let remedy = "restore the type, give the new field an unused number, or use a new table";
    let affects = Affected::Values { table: table.to_owned(), field };
    Suspect::new(service, format!("{table}/{path}"), new.to_string(), affects)
        .explain(problem, remedy)
}

fn of_request(service: &str, method: &str, field: &Retyped) -> Suspect {
    let Retyped { path, name, old, new, .. } = field;
    let problem = format!(
        "the field {name:?} in the request of {method} changed type from {old} to {new} (field \
         number {path})"
    );
    let remedy = "restore the type, give the new field an unused number, or let the calls finish";
    let affects = Affected::Requests { method: method.to_owned() };
    Suspect::new(service, format!("{service}/{method}/{path}"), new.to_string(), affects)
        .explain(problem, remedy)
}

fn of_missing(service: &str, method: &str, old: &MethodType) -> Suspect {
    let kind = if old.is_effect { "effect" } else { "write method" };
    let problem = format!("the release has no {kind} {service}/{method}");
    let remedy = format!(
        "add `formerly: \"{method}\"` to the options of its successor, or run `breccia calls drop \
         --method {method}`"
    );
    let affects = Affected::Calls { method: method.to_owned() };
    Suspect::new(service, format!("{service}/{method}"), "missing".to_owned(), affects)
        .explain(problem, remedy)
}

/// Merges a release into a stored schema. `accepted` lists the release's conflicts, all of which an
/// operator has accepted. The tables of the release have their ids.
pub(super) fn merge(stored: &mut Description, new: &Description, accepted: &[Suspect]) {
    for suspect in accepted {
        stored.accepted.remove(&suspect.conflict.name);
        if let Affected::Calls { method } = &suspect.affects {
            stored.methods.remove(method);
        }
    }
    for (name, table) in &new.tables {
        let known = stored.tables.remove(name).filter(|known| known.id == table.id);
        let TableType { mut fields, mut partitioning, key, .. } = known.unwrap_or_default();
        fields.merge(&table.fields);
        let key = table.key.clone().or(key);
        partitioning.retain(|method, _| !new.partitioning.contains_key(new.current_name(method)));
        if table.index_of.is_none() && key.as_ref().is_some_and(|key| key.starts_with_number()) {
            let fitting = new.partitioning.iter().filter(|(_, method)| method.is_number());
            partitioning.extend(fitting.map(|(name, method)| (name.clone(), method.clone())));
        }
        stored
            .tables
            .insert(name.clone(), TableType { fields, partitioning, key, ..table.clone() });
    }
    for name in new.methods.keys() {
        stored.methods.entry(name.clone()).or_default();
    }
    for (name, known) in &mut stored.methods {
        let successor = new.methods.get(new.current_name(name));
        known.is_removed = successor.is_none();
        if let Some(method) = successor {
            known.is_effect = method.is_effect;
            known.request.merge(&method.request);
        }
    }
}
