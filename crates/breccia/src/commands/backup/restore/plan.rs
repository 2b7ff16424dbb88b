//! Decides whether a table can be restored under a name, and how the target is prepared.

use breccia_command::exit::Failure;
use breccia_transfer::collection::is_redis;
use breccia_types::table::check_name;
use breccia_types::{Partition, Right, TableKind, TableOptions};

/// A table in a backup or in the cluster.
#[derive(Debug, Clone)]
pub(super) struct Definition {
    pub(super) name: String,
    pub(super) options: TableOptions,
    /// The service that owns the table.
    pub(super) service: Option<String>,
    /// Whether the table has a schema that must be restored.
    pub(super) is_typed: bool,
}

/// The table that has the target's name in the cluster.
#[derive(Debug)]
pub(super) struct Existing {
    pub(super) definition: Definition,
    /// Whether the table has no rows, versions or deletions.
    pub(super) is_empty: bool,
}

/// The way to obtain an empty target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Preparation {
    Create,
    /// Uses the existing table, which is empty.
    Keep,
    /// Deletes each row, because a client cannot create a Redis database or a service's table.
    Clear,
    /// Replaces the table with a new one.
    Recreate,
}

/// The way to restore a table.
#[derive(Debug)]
pub(super) struct Plan {
    /// The target's name.
    pub(super) name: String,
    /// The options that the target has after the restore.
    pub(super) options: TableOptions,
    pub(super) preparation: Preparation,
    /// The permissions that the user needs on the whole target.
    pub(super) rights: Vec<Right>,
    /// The ways in which the result differs from the original.
    pub(super) notes: Vec<&'static str>,
    /// Whether the writes that the target receives during the restore may be lost.
    pub(super) discards_writes: bool,
}

impl Plan {
    pub(super) fn new(
        original: &Definition,
        name: &str,
        existing: Option<&Existing>,
        may_replace: bool,
    ) -> Result<Self, Failure> {
        let current = existing.map(|existing| &existing.definition);
        check_names(original, name).map_err(Failure::fix)?;
        check_services(original, name, existing).map_err(Failure::fix)?;
        let has_service = current.is_some_and(|current| current.service.is_some());
        let (options, mut notes) = target_options(original, current);
        // Only a staged copy can be given a schema.
        let has_options = !original.is_typed && current.is_some_and(|it| it.options == options);
        let preparation = match existing {
            None => Preparation::Create,
            Some(it) if it.is_empty && (has_options || is_redis(name)) => Preparation::Keep,
            Some(existing) if !may_replace => return Err(occupied(original, existing)),
            Some(_) if has_service || is_redis(name) => Preparation::Clear,
            Some(_) => Preparation::Recreate,
        };
        let mut rights = vec![if has_service { Right::Admin } else { Right::Write }];
        if original.is_typed {
            rights.push(Right::Read);
        }
        if !has_options || preparation == Preparation::Recreate {
            rights.push(Right::Manage);
        }
        if preparation == Preparation::Recreate {
            notes.push("for one day, `breccia table rollback` brings back the replaced rows");
        }
        Ok(Self {
            name: name.to_owned(),
            options,
            preparation,
            rights,
            notes,
            discards_writes: false,
        })
    }

    /// Records whether the user accepts the loss of concurrent writes, which clearing a table
    /// cannot detect.
    pub(super) fn permit_discarding(&mut self, is_permitted: bool) -> Result<(), Failure> {
        self.discards_writes = is_permitted;
        if is_permitted || self.preparation != Preparation::Clear {
            return Ok(());
        }
        Err(Failure::fix(format!(
            "table {} is replaced row by row, so writes during the restore would be lost: stop its \
             clients and add --discard-writes, or use --as NAME",
            self.name
        )))
    }

    /// Whether a row is restored only if its key is still absent. A restored version needs no such
    /// condition, because it hides no later one.
    pub(super) fn yields_to_writers(&self) -> bool {
        !self.is_staged() && !self.discards_writes && self.options.kind != TableKind::Versioned
    }

    /// Whether the rows are loaded into a staged copy, which is then published.
    pub(super) const fn is_staged(&self) -> bool {
        matches!(self.preparation, Preparation::Create | Preparation::Recreate)
    }

    pub(super) const fn is_destructive(&self) -> bool {
        matches!(self.preparation, Preparation::Clear | Preparation::Recreate)
    }
}

pub(super) fn check_names(original: &Definition, name: &str) -> Result<(), String> {
    let from = &original.name;
    match (is_redis(from), is_redis(name)) {
        (true, true) => Ok(()),
        (true, false) => Err(format!(
            "{from} is a Redis database, so --as must name one too: redis, or redis:0 to redis:15"
        )),
        (false, true) => {
            Err(format!("{name} is a Redis database, but {from} is not: give --as another name"))
        }
        (false, false) => check_name(name).map_err(|error| error.to_string()),
    }
}

fn check_services(
    original: &Definition,
    name: &str,
    existing: Option<&Existing>,
) -> Result<(), String> {
    let Definition { name: from, options, service, .. } = original;
    if options.partition == Partition::SECOND_COMPONENT {
        return Err(format!(
            "{from} is an index: restore the table that it indexes, which also updates the index"
        ));
    }
    let owned = existing.and_then(|it| Some((it, it.definition.service.as_ref()?)));
    let Some((Existing { definition: current, is_empty }, owner)) = owned else {
        return match service {
            Some(service) if from == name => Err(format!(
                "{name} belongs to the service {service}, which has no such table in this cluster: \
                 restart the nodes with a release that declares it, or copy its stored bytes with \
                 --as NAME"
            )),
            _ => Ok(()),
        };
    };
    let is_same = from == name
        && *service == current.service
        && (&options.kind, options.partition) == (&current.options.kind, current.options.partition);
    if !is_same {
        return Err(format!(
            "{name} belongs to the service {owner}, and the table in the backup has another name, \
             owner or kind: use --as with a new name"
        ));
    }
    if options.kind == TableKind::Versioned && !is_empty {
        return Err(format!(
            "{name} has versions or deletions that could hide the restored rows, and --replace \
             cannot remove them from a service's table: use --as NAME, or run `breccia backup \
             verify` and `breccia table drop {name} --service {owner}`, restart the nodes, and \
             restore again"
        ));
    }
    Ok(())
}

/// Returns the options of the restored table, and notes on how it differs from the original.
fn target_options(
    original: &Definition,
    current: Option<&Definition>,
) -> (TableOptions, Vec<&'static str>) {
    let (mut options, mut notes) = (original.options.clone(), Vec::new());
    match current {
        Some(current) if current.service.is_some() => {
            if current.options != options {
                notes.push("the table keeps the service's current options and columns");
            }
            notes.push("check that the service's other tables still agree with this one");
            options = current.options.clone();
        }
        // Each database has its own slot.
        Some(current) if is_redis(&current.name) => options.partition = current.options.partition,
        _ if original.service.is_some() => {
            notes.push("the copy belongs to no service, so it has stored bytes and no columns");
            options.columns.clear();
        }
        _ => {}
    }
    (options, notes)
}

fn occupied(original: &Definition, existing: &Existing) -> Failure {
    let Definition { name, options, .. } = &existing.definition;
    let problem = match options.kind {
        _ if existing.is_empty && original.is_typed => {
            "no rows, but cannot be given the backup's schema"
        }
        _ if existing.is_empty => "other options or columns than in the backup",
        TableKind::Versioned => "versions or deletions, which could hide the restored rows",
        _ => "rows",
    };
    Failure::fix(format!(
        "table {name} exists and has {problem}: use --as NAME to restore under another name, or \
         --replace to discard the current table"
    ))
}

#[cfg(test)]
mod tests {
    use super::Preparation::{Clear, Create, Keep, Recreate};
    use super::*;

    /// Parses `NAME KIND [SERVICE]`.
    fn table(text: &str) -> Definition {
        let words: Vec<_> = text.split(' ').collect();
        let options = TableOptions { kind: words[1].parse().unwrap(), ..TableOptions::default() };
        Definition {
            name: words[0].into(),
            options,
            is_typed: false,
            service: words.get(2).map(|it| (*it).into()),
        }
    }

    #[test]
    fn a_target_is_emptied_only_with_replace_and_only_if_it_can_hold_the_original() {
        let (absent, empty, full) = (None, Some(true), Some(false));
        for (original, target, state, expected) in [
            ("t plain", "t plain", absent, [Some(Create); 2]),
            ("t plain", "t plain", empty, [Some(Keep); 2]),
            ("t plain", "t plain", full, [None, Some(Recreate)]),
            ("t plain", "t versioned", empty, [None, Some(Recreate)]),
            ("t plain", "1 plain", absent, [None; 2]),
            ("t plain", "redis plain", empty, [None; 2]),
            ("redis plain", "t plain", absent, [None; 2]),
            ("redis plain", "redis:1 plain", empty, [Some(Keep); 2]),
            ("redis plain", "redis plain", full, [None, Some(Clear)]),
            ("t plain s", "t plain s", full, [None, Some(Clear)]),
            ("t plain s", "t plain", absent, [None; 2]),
            ("t plain s", "copy plain", absent, [Some(Create); 2]),
            ("t plain s", "u plain s", empty, [None; 2]),
            ("t plain", "t plain s", empty, [None; 2]),
            ("t versioned s", "t versioned s", empty, [Some(Keep); 2]),
            ("t versioned s", "t versioned s", full, [None; 2]),
        ] {
            let existing = state.map(|is_empty| Existing { definition: table(target), is_empty });
            let found = [false, true].map(|replace| {
                let plan =
                    Plan::new(&table(original), &table(target).name, existing.as_ref(), replace);
                plan.ok().map(|plan| plan.preparation)
            });
            assert_eq!(found, expected, "{original} into {target}");
        }
    }
}
