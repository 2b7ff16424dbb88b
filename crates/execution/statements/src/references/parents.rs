//! Finds and locks the parents of suspects.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use breccia_postgres_values::{Error, Result, Value};
use breccia_schema::{KeyCodec, Unique, error_of};
use breccia_types::kv::Row;
use breccia_types::lock::{RowMode, TableMode};
use bytes::Bytes;

use super::link::Side;
use super::{Checker, Link};
use crate::errors::definite;
use crate::transaction::{Suspect, conflict, is_outgrown};

/// The number of locked parents from which a transaction locks their tables instead. Each of them
/// is a step of its commit.
const LOCKED_PARENTS_MAX: usize = 16_384;
/// How often a unique value is followed to another row.
const MOVES_MAX: usize = 64;

/// Distinct values of the parent, by their spelling.
type Wanted = BTreeMap<Vec<u8>, Vec<Value>>;

impl Checker<'_> {
    /// Returns whether no parent has the value of each suspect. The others keep their values until
    /// the transaction ends.
    pub(super) async fn lack_parents(
        &self,
        link: &Link,
        suspects: &[Suspect],
    ) -> Result<Vec<bool>> {
        let parent = &link.parent;
        let context = self.request.host.scope().context;
        let mut wanted = Wanted::new();
        let mut spellings = Vec::with_capacity(suspects.len());
        for suspect in suspects {
            let values = parent.adopt(&suspect.values, link.origin(suspect), context);
            let values = values.filter(|values| !values.iter().any(Value::is_null));
            let spelled = values.as_ref().map(|values| parent.spell(values));
            wanted.extend(spelled.clone().zip(values));
            spellings.push(spelled);
        }
        let present = match parent.key_codec() {
            Some(codec) => self.parents_by_key(parent, &codec, wanted).await?,
            None => self.parents_by_value(parent, wanted).await?,
        };
        Ok(spellings.iter().map(|it| it.as_ref().is_none_or(|it| !present.contains(it))).collect())
    }

    async fn parents_by_key(
        &self,
        parent: &Side,
        codec: &KeyCodec,
        wanted: Wanted,
    ) -> Result<HashSet<Vec<u8>>> {
        let mut present = HashSet::new();
        let mut open = BTreeMap::new();
        for (spelled, values) in wanted {
            match parent.key_of(codec, &values) {
                Some(key) if self.transaction.has_referenced(parent.table.id, &key) => {
                    present.insert(spelled);
                }
                key => open.extend(key.map(|key| (key, spelled))),
            }
        }
        let keys = Vec::from_iter(open.keys().cloned());
        let mut note = |row: Row| {
            present.extend(open.remove(&row.key));
            Ok(())
        };
        self.lock_parents(parent, &keys, &mut note).await?;
        Ok(present)
    }

    /// A row can lose its value between the lookup and the lock, and another can then gain it.
    async fn parents_by_value(
        &self,
        parent: &Side,
        mut wanted: Wanted,
    ) -> Result<HashSet<Vec<u8>>> {
        let unique = referenced_unique(parent)?;
        let mut codec = parent.codec();
        let mut present = HashSet::new();
        for _ in 0..MOVES_MAX {
            let mut digests = Vec::with_capacity(wanted.len());
            for values in wanted.values() {
                let mut read = |at, _: &_| Ok(parent.value_at(values, at).cloned().into());
                let digest = unique.value_with(&parent.schema, &mut read)?;
                digests.push(digest.ok_or_else(|| Error::internal("a referenced value is null"))?);
            }
            if digests.is_empty() {
                return Ok(present);
            }
            let looking = self.transaction.latest_holders(&parent.table, &digests);
            let holders =
                self.request.interruptible(async { looking.await.map_err(definite) }).await?;
            let mut is_held = holders.iter().map(Option::is_some);
            wanted.retain(|_, _| is_held.next().unwrap_or_default());
            let keys = Vec::from_iter(BTreeSet::from_iter(holders.into_iter().flatten()));
            let mut note = |row: Row| {
                let row = codec.decode(&row.key, &row.value).map_err(|it| error_of(&it))?;
                let found = wanted.remove_entry(&parent.spell(&parent.values_of(&row)));
                present.extend(found.map(|(spelled, _)| spelled));
                Ok(())
            };
            self.lock_parents(parent, &keys, &mut note).await?;
        }
        Err(conflict("a concurrent update"))
    }

    async fn lock_parents(&self, parent: &Side, keys: &[Bytes], note: Visit<'_>) -> Result<()> {
        let Self { statements, transaction, request, .. } = self;
        let unwritten =
            keys.iter().filter(|key| !transaction.has_row(parent.table.id, key)).count();
        if unwritten > 0 && transaction.referenced_rows() + unwritten > LOCKED_PARENTS_MAX {
            statements.lock_for_use(transaction, &parent.table, TableMode::Share, *request).await?;
        }
        self.lock_each(parent, keys, RowMode::KeyShare, note).await
    }

    /// Locks the rows that exist, in as many requests as their size needs.
    async fn lock_each(
        &self,
        side: &Side,
        keys: &[Bytes],
        mode: RowMode,
        note: Visit<'_>,
    ) -> Result<()> {
        let mut pieces = vec![keys];
        while let Some(keys) = pieces.pop_if(|keys| !keys.is_empty()) {
            match self.lock(side, keys, mode).await {
                Err(error) if is_outgrown(&error) && keys.len() > 1 => {
                    let (first, second) = keys.split_at(keys.len() / 2);
                    pieces.extend([second, first]);
                }
                rows => rows?.into_iter().try_for_each(&mut *note)?,
            }
        }
        Ok(())
    }

    pub(super) async fn lock(
        &self,
        side: &Side,
        keys: &[Bytes],
        mode: RowMode,
    ) -> Result<Vec<Row>> {
        let options = self.request.lock_options(self.transaction.tick());
        let locking = self.transaction.lock_latest(&side.table, keys, mode, options);
        Ok(self.request.interruptible(locking).await?.into_iter().flatten().collect())
    }
}

/// Receives a locked row.
type Visit<'a> = &'a mut (dyn FnMut(Row) -> Result<()> + Send);

fn referenced_unique(parent: &Side) -> Result<&Unique> {
    let schema = &parent.schema;
    let fits = |unique: &&Unique| {
        let positions = unique.columns.iter().filter_map(|id| schema.position_of(*id));
        unique.is_on_columns() && parent.is_on(&Vec::from_iter(positions))
    };
    let found = schema.uniques.iter().find(fits);
    found.ok_or_else(|| Error::internal("the columns that a foreign key references are not unique"))
}
