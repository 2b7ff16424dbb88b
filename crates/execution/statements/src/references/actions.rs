//! Deletes or updates the children of a parent that has changed.

use std::collections::HashMap;
use std::sync::Arc;

use breccia_postgres_dialect::Scope;
use breccia_postgres_dialect::write::{Identities, Layout, NewRow};
use breccia_postgres_values::{Result, Value, cast};
use breccia_schema::{Reaction, error_of};
use breccia_types::RequestError;
use breccia_types::edit::{Action, Edit, Guard, IfAbsent, IfPresent, Report};
use breccia_types::kv::Row;
use breccia_types::lock::RowMode;

use super::children::Child;
use super::link::Side;
use super::{BATCH_ROWS, Checker, Group};
use crate::errors::definite;
use crate::rows::draw;
use crate::transaction::{Event, conflict, is_outgrown, outgrown};

/// The number of children that one step changes.
const STEP_ROWS: usize = 4_096;

/// A locked child, and the parent's new values if they cascade.
type Affected = (Row, Option<Box<[Value]>>);

/// The way to compute the updated children.
struct Update {
    child: Side,
    parent: Side,
    /// The positions of the columns that change.
    targets: Vec<usize>,
    sets_defaults: bool,
}

impl Checker<'_> {
    /// All searches see the children as they were, so that none follows two parents in a row.
    pub(super) async fn act(&self, group: &Group) -> Result<()> {
        let transaction = self.transaction;
        transaction.install_draft(group.link.child.table.id).await?;
        let outer = transaction.last_savepoint();
        let _mark = transaction.hold_mark();
        let result = self.change_all(group).await;
        transaction.release_savepoints(outer);
        result?;
        // A child whose default is the old value has not changed.
        if group.reaction == Reaction::SetDefault { self.verify(group).await } else { Ok(()) }
    }

    async fn change_all(&self, group: &Group) -> Result<()> {
        let reader = self.reader();
        let mut pending = Vec::new();
        for batch in group.suspects.chunks(BATCH_ROWS) {
            let mut search = self.search(&reader, &group.link, &Vec::from_iter(batch)).await?;
            while let Some(mut children) = self.request.interruptible(search.next()).await? {
                pending.append(&mut children);
                if pending.len() >= STEP_ROWS {
                    self.change(group, &std::mem::take(&mut pending)).await?;
                }
            }
        }
        // While a reader shares the buffered rows, the next change would copy them all.
        drop(reader);
        self.change(group, &pending).await
    }

    async fn change(&self, group: &Group, children: &[Child<'_>]) -> Result<()> {
        let mut pieces = Vec::from_iter(children.chunks(2 * STEP_ROWS).rev());
        while let Some(piece) = pieces.pop() {
            self.transaction.make_room(self.request).await?;
            match self.try_change(group, piece).await {
                Ok(true) => self.relieve().await?,
                Ok(false) => pieces.push(piece),
                Err(error) if is_outgrown(&error) && piece.len() > 1 => {
                    let (first, second) = piece.split_at(piece.len() / 2);
                    pieces.extend([second, first]);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Returns `false` if the rows were given up during a wait, and must be read again.
    async fn try_change(&self, group: &Group, children: &[Child<'_>]) -> Result<bool> {
        let side = &group.link.child;
        let is_deletion =
            group.suspects.first().is_some_and(|it| matches!(it.event, Event::Deleted));
        let deletes = is_deletion && group.reaction == Reaction::Cascade;
        let affected = self.lock_children(group, children, deletes).await?;
        if affected.is_empty() {
            return Ok(true);
        }
        let rows = if deletes {
            affected.into_iter().map(|(old, _)| (old, None)).collect()
        } else {
            self.updated(group, is_deletion, affected).await?
        };
        let edits = edits_of(side, rows);
        let applying =
            self.transaction.apply_admitted(&side.table, edits, Some(side.codec()), self.request);
        match self.request.interruptible(async { Ok(applying.await) }).await? {
            Ok(_) => Ok(true),
            Err(RequestError::GuardFailed { .. }) => Ok(false),
            Err(RequestError::TransactionTooLarge { .. }) => Err(outgrown()),
            Err(RequestError::SchemaChanged { .. } | RequestError::TableDropped { .. }) => {
                Err(conflict("a concurrent change to a table"))
            }
            Err(error) => Err(definite(error)),
        }
    }

    /// Omits the rows that have got another parent since the search.
    async fn lock_children(
        &self,
        group: &Group,
        children: &[Child<'_>],
        deletes: bool,
    ) -> Result<Vec<Affected>> {
        let side = &group.link.child;
        let by_key = HashMap::<_, _>::from_iter(children.iter().map(|child| (&child.key, child)));
        let mut keys = Vec::from_iter(children.iter().map(|child| child.key.clone()));
        keys.sort_unstable();
        keys.dedup();
        let mode = if deletes { RowMode::Delete } else { RowMode::Write };
        let mut codec = side.codec();
        let mut affected = Vec::with_capacity(keys.len());
        for row in self.lock(side, &keys, mode).await? {
            let values = codec.decode(&row.key, &row.value).map_err(|it| error_of(&it))?;
            let spelled = side.spell(&side.values_of(&values));
            if let Some(child) = by_key.get(&row.key).filter(|child| child.spelled == spelled) {
                let new = match &child.suspect.event {
                    Event::Changed(new) if group.reaction == Reaction::Cascade => Some(new.clone()),
                    _ => None,
                };
                affected.push((row, new));
            }
        }
        Ok(affected)
    }

    async fn updated(
        &self,
        Group { link, reaction, .. }: &Group,
        is_deletion: bool,
        affected: Vec<Affected>,
    ) -> Result<Vec<(Row, Option<NewRow>)>> {
        let Side { table, schema, positions, .. } = &link.child;
        let mut targets = positions.clone();
        if is_deletion && !link.key.cleared.is_empty() {
            targets = link.key.cleared.iter().filter_map(|id| schema.position_of(*id)).collect();
        }
        let sets_defaults = *reaction == Reaction::SetDefault;
        let needed = |at| if sets_defaults && targets.contains(&at) { affected.len() } else { 0 };
        let identities = draw(&self.statements.node, table, schema, &needed).await?;
        let update = Update {
            child: link.child.clone(),
            parent: link.parent.clone(),
            targets,
            sets_defaults,
        };
        self.request.compute(move |scope, _| update.apply(affected, identities, scope)).await
    }
}

impl Update {
    fn apply(
        &self,
        affected: Vec<Affected>,
        mut identities: Identities,
        scope: &Scope<'_>,
    ) -> Result<Vec<(Row, Option<NewRow>)>> {
        let Self { child, parent, targets, sets_defaults } = self;
        let is_given = |at: &usize| !(*sets_defaults && targets.contains(at));
        let given = Vec::from_iter((0..child.schema.columns.len()).filter(is_given));
        let layout = Layout::new(&child.table.name, Arc::clone(&child.schema), &given, scope)?;
        let mut codec = child.codec();
        let mut rows = Vec::with_capacity(affected.len());
        for (old, cascaded) in affected {
            let mut row = codec.decode(&old.key, &old.value).map_err(|it| error_of(&it))?;
            row.push(Value::from(&*String::from_utf8_lossy(&old.key)));
            let defaults = layout.start(&mut identities, scope)?;
            for &target in targets {
                layout.set(&mut row, target, defaults.get(target).cloned().into())?;
            }
            let types = parent.types.iter().zip(&child.types).zip(&child.positions);
            for (value, ((from, to), at)) in cascaded.into_iter().flatten().zip(types) {
                layout.set(&mut row, *at, cast::cast(value, *from, *to, scope.context)?)?;
            }
            rows.push((old, Some(layout.finish(&mut row)?)));
        }
        Ok(rows)
    }
}

/// Moved rows arrive last, so that one can take the key that another has left.
fn edits_of(side: &Side, rows: Vec<(Row, Option<NewRow>)>) -> Vec<Edit> {
    let action = |if_absent, if_present, report| {
        let revision = Some(side.schema.revision);
        let expiry = side.table.default_expiry();
        Arc::new(Action { revision, if_absent, if_present, expiry, report, ..Action::default() })
    };
    let delete = action(IfAbsent::Skip, IfPresent::Delete, Report::Position);
    let replace = action(IfAbsent::Skip, IfPresent::Replace, Report::Nothing);
    let depart = action(IfAbsent::Skip, IfPresent::Delete, Report::Nothing);
    let arrive = action(IfAbsent::Insert, IfPresent::Fail, Report::Nothing);
    let edit = |key, action: &Arc<Action>| Edit::new(side.table.to_ref(), key, Arc::clone(action));
    let mut edits = Vec::with_capacity(rows.len());
    let mut arrivals = Vec::new();
    for (old, new) in rows {
        let guard = Guard::Value(Some(old.value));
        edits.push(match new {
            None => Edit { guard, ..edit(old.key, &delete) },
            Some(new) if new.key == old.key => {
                Edit { guard, row: new.value, ..edit(old.key, &replace) }
            }
            Some(new) => {
                arrivals.push(Edit { row: new.value, ..edit(new.key, &arrive) });
                Edit { guard, ..edit(old.key, &depart) }
            }
        });
    }
    edits.append(&mut arrivals);
    edits
}
