//! Plans the edits of an `update` or a `delete`.

use std::collections::HashSet;
use std::sync::Arc;

use breccia_postgres_dialect::write::{Keys, Modify, ShortPath};
use breccia_postgres_dialect::{Analyzed, Scope};
use breccia_postgres_values::{Error, Result, Value};
use breccia_shard::edits::encode_arguments;
use breccia_types::TableKind;
use breccia_types::edit::{Action, Edit, IfAbsent, IfPresent};
use breccia_types::kv::Row;
use bytes::Bytes;
use futures::{FutureExt, TryStreamExt};

use super::edits::EditList;
use super::guarded::{Guarded, Match};
use super::{Execution, allows_short_path};

/// The items of a list that shards may search for each of many rows.
const ITEMS_MAX: usize = 256;

/// The values of a short path in one execution.
struct Bound {
    arguments: Bytes,
    /// The given key, if there is one that a row can have.
    key: Option<Bytes>,
}

impl Execution<'_> {
    pub(super) async fn plan_modify(&self, modify: &Arc<Modify>) -> Result<EditList> {
        let Some(Bound { arguments, key }) = self.bind_short_path(modify).await? else {
            return self.guard_matches(modify).boxed().await;
        };
        let effect = if modify.layout.is_some() { IfPresent::Update } else { IfPresent::Delete };
        let programs = self.prepared.programs.clone();
        let action =
            Arc::new(Action { programs, arguments, ..self.action(IfAbsent::Skip, effect) });
        if let Some(ShortPath { keys: Keys::Query(query), .. }) = &modify.short_path {
            return self.edit_matches(query, action).boxed().await;
        }
        let mut list = self.empty_list();
        if let Some(key) = key {
            list.add(self.write, vec![Edit::new(self.table.to_ref(), key, action)]).await?;
        }
        Ok(list)
    }

    /// Returns the query that finds the statement's rows, unless it names their key.
    pub(super) async fn query_of<'m>(
        &self,
        modify: &'m Arc<Modify>,
    ) -> Result<Option<&'m Arc<Analyzed>>> {
        let bound = self.bind_short_path(modify).await?;
        Ok(match bound.and(modify.short_path.as_ref()).map(|it| &it.keys) {
            Some(Keys::Given(_)) => None,
            Some(Keys::Query(query)) => Some(query),
            None => Some(&modify.query),
        })
    }

    async fn bind_short_path(&self, modify: &Arc<Modify>) -> Result<Option<Bound>> {
        if modify.short_path.is_none() || !allows_short_path(self.write, self.request) {
            return Ok(None);
        }
        let modify = Arc::clone(modify);
        self.bind(move |values, scope| Ok(Bound::new(&modify, values, scope))).await
    }

    async fn edit_matches(&self, query: &Arc<Analyzed>, action: Arc<Action>) -> Result<EditList> {
        let mut list = self.empty_list();
        let mut seen = HashSet::new();
        let mut batches = self.matches(query).await?;
        while let Some(rows) = batches.try_next().await? {
            let mut edits = Vec::with_capacity(rows.len());
            for row in rows {
                let mut values = row.into_iter();
                let key = bytes_of(values.next().as_ref())?;
                if seen.insert(key.clone()) {
                    let edit = Edit::new(self.table.to_ref(), key, Arc::clone(&action));
                    edits.push(Edit { arguments: encode_arguments(values.as_slice()), ..edit });
                }
            }
            list.add(self.write, edits).await?;
        }
        Ok(list)
    }

    /// The general form, in which the query computes the new values.
    async fn guard_matches(&self, modify: &Modify) -> Result<EditList> {
        let needs_stored_rows = modify.change.moves_rows
            || matches!(self.table.options.kind, TableKind::Monoid(_))
            || self.write.table.schema.as_ref().is_some_and(|it| !it.rewrites().is_empty());
        let mut guarded = Guarded::start(self).await?;
        let mut decoder = self.decoder();
        let mut seen = HashSet::new();
        let mut batches = self.matches(&modify.query).await?;
        while let Some(rows) = batches.try_next().await? {
            let mut matches = Vec::with_capacity(rows.len());
            for row in rows {
                let mut values = row.into_iter();
                let key = bytes_of(values.next().as_ref())?;
                if seen.insert(key.clone()) {
                    let value = decoder.stored_form(bytes_of(values.next().as_ref())?);
                    let old = Row { key, value, expires_at: None, version: None };
                    matches.push(Match::of(old, values.collect()));
                }
            }
            if needs_stored_rows {
                self.substitute_stored(&mut matches).await?;
            }
            if let Some(chunk) = self.chunk {
                matches = self.screen_matches(chunk, matches).await?;
            }
            guarded.add(matches).await?;
        }
        Ok(guarded.finish())
    }

    /// A query shows no expiry, and converts monoid states and rows that await a rewrite. A row that
    /// has changed since the query keeps the value that was shown, so that its guard fails.
    pub(super) async fn substitute_stored(&self, matches: &mut [Match]) -> Result<()> {
        let shown = Vec::from_iter(matches.iter_mut().filter_map(|found| found.old.as_mut()));
        let keys = Vec::from_iter(shown.iter().map(|row| row.key.clone()));
        let stored = self.stored_rows(&keys).await?;
        let mut decoder = self.decoder();
        for (shown, stored) in shown.into_iter().zip(stored) {
            if let Some(stored) =
                stored.filter(|it| decoder.has_value(&self.table, it, &shown.value))
            {
                *shown = stored;
            }
        }
        Ok(())
    }
}

impl Bound {
    /// Returns `None` if a value fails, which only the general form can judge, or if a list is long.
    fn new(modify: &Modify, parameters: &[Value], scope: &Scope<'_>) -> Option<Self> {
        let ShortPath { keys, compiled } = modify.short_path.as_ref()?;
        let arguments = compiled.arguments(parameters, scope).ok()?;
        let is_long = |it: &Value| matches!(it, Value::Array(items) if items.len() > ITEMS_MAX);
        let key = match keys {
            Keys::Given(key) => key.bind(parameters, scope).ok()?,
            Keys::Query(_) if arguments.iter().any(is_long) => return None,
            Keys::Query(_) => None,
        };
        Some(Self { arguments: encode_arguments(&arguments), key })
    }
}

pub(crate) fn bytes_of(text: Option<&Value>) -> Result<Bytes> {
    let text = text.ok_or_else(|| Error::internal("a match lacks its key or value"))?;
    Ok(Bytes::copy_from_slice(text.text()?.as_bytes()))
}
