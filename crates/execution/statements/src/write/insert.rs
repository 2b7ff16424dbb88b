//! Plans the edits of an `insert`.

use std::collections::HashSet;
use std::sync::Arc;

use breccia_postgres_dialect::Scope;
use breccia_postgres_dialect::write::{Conflict, Identities, Insert, NewRow, Upsert};
use breccia_postgres_values::{Error, Result, SqlState, Value};
use breccia_schema::Key;
use breccia_shard::edits::encode_arguments;
use breccia_shard::typed::RowCodec;
use breccia_types::edit::{Action, Edit, IfAbsent, IfPresent};
use breccia_types::kv::Row;
use breccia_types::limits::{TRANSACTION_BYTES_MAX, TRANSACTION_COMMANDS_MAX};
use bytes::Bytes;
use futures::FutureExt;
use futures::stream::{self, StreamExt, TryStreamExt};

use super::edits::EditList;
use super::guarded::{Guarded, Match};
use super::{Execution, allows_short_path};
use crate::errors::definite;
use crate::load::Batches;
use crate::queries::row_bytes;
use crate::request::grow;
use crate::transaction::outgrown;

/// The number of keys that the general form reads at a time.
pub(super) const BATCH_ROWS: usize = 1_024;

/// Whether the edits for the proposed rows can be sent as they are.
enum Verdict {
    Short,
    General,
    /// The row after the last edit violates a constraint.
    Rejected(Error),
}

/// The edits for some proposed rows.
struct Proposal {
    edits: Vec<Edit>,
    verdict: Verdict,
}

impl Execution<'_> {
    pub(super) async fn plan_insert(&self, insert: &Arc<Insert>) -> Result<EditList> {
        let action = self.insert_action(insert).await?;
        let is_short = action.is_some();
        // The general form reads only the keys and rows of these edits.
        let blank = Edit::new(self.table.to_ref(), Bytes::new(), action.unwrap_or_default());
        let mut list = self.empty_list();
        let verdict = if insert.query.is_some() {
            self.propose_queried(insert, blank, &mut list).boxed().await?
        } else {
            self.propose(insert, vec![Vec::new()], blank, &mut list).await?
        };
        if let Some(transaction) = self.request.transaction
            && generates_keys(insert)
            && let [edit] = list.edits.as_mut_slice()
            && let Some(key) = transaction.neighboring_key(&self.table)
        {
            edit.key = key;
        }
        // Whether an upsert may propose a key twice depends on what happens to the first row.
        let is_ambiguous = matches!(insert.conflict, Conflict::Update(_)) && repeats(&list.edits);
        match verdict {
            Verdict::Short if is_short && !is_ambiguous => Ok(list),
            Verdict::Short | Verdict::General => self.resolve(insert, &list.edits).boxed().await,
            // PostgreSQL reports the first row that fails, which may be an earlier conflict.
            Verdict::Rejected(error) => match self.resolve(insert, &list.edits).boxed().await {
                Err(earlier) if is_about_a_row(&earlier) => Err(earlier),
                _ => Err(error),
            },
        }
    }

    /// Returns `None` if the statement needs its general form.
    async fn insert_action(&self, insert: &Arc<Insert>) -> Result<Option<Arc<Action>>> {
        let action = match &insert.conflict {
            _ if !allows_short_path(self.write, self.request) || !insert.has_short_path() => None,
            Conflict::Fail => Some(self.action(IfAbsent::Insert, IfPresent::Fail)),
            Conflict::Skip => Some(self.action(IfAbsent::Insert, IfPresent::Skip)),
            Conflict::Update(_) => {
                let insert = Arc::clone(insert);
                let binding = self.bind(move |parameters, scope| {
                    let values = insert.compiled().map(|it| it.arguments(parameters, scope));
                    Ok(values.and_then(Result::ok).as_deref().map(encode_arguments))
                });
                binding.await?.map(|arguments| Action {
                    programs: self.prepared.programs.clone(),
                    arguments,
                    ..self.action(IfAbsent::Insert, IfPresent::Update)
                })
            }
        };
        Ok(action.map(Arc::new))
    }

    async fn propose_queried(
        &self,
        insert: &Arc<Insert>,
        blank: Edit,
        list: &mut EditList,
    ) -> Result<Verdict> {
        let mut verdict = Verdict::Short;
        let mut batches = self.inputs(insert).await?;
        let columns = 0..insert.layout.schema.columns.len();
        if self.chunk.is_none() && columns.into_iter().any(|it| insert.identities_needed(it) > 0) {
            batches = self.unless_large(insert, batches).await?;
        }
        while let Some(inputs) = batches.try_next().await? {
            match self.propose(insert, inputs, blank.clone(), list).await? {
                Verdict::Short => {}
                Verdict::General => verdict = Verdict::General,
                rejected @ Verdict::Rejected(_) => return Ok(rejected),
            }
        }
        Ok(verdict)
    }

    /// Reads all inputs, and fails if they are too many to be planned at once. The identities that
    /// such an attempt has drawn would be lost.
    async fn unless_large<'b>(
        &self,
        insert: &Insert,
        mut batches: Batches<'b>,
    ) -> Result<Batches<'b>> {
        let steps_per_row = 1 + 2 * insert.layout.schema.enforced_uniques().count();
        let memory = self.request.account.reservation();
        let mut all = Vec::new();
        let mut steps = 0;
        while let Some(batch) = batches.try_next().await? {
            steps += steps_per_row * batch.len();
            grow(&memory, batch.iter().map(|row| row_bytes(row)).sum()).await?;
            if steps > TRANSACTION_COMMANDS_MAX || memory.bytes() > TRANSACTION_BYTES_MAX / 2 {
                return Err(outgrown());
            }
            all.push(Ok(batch));
        }
        Ok(stream::iter(all).boxed())
    }

    pub(super) async fn inputs(&self, insert: &Arc<Insert>) -> Result<Batches<'_>> {
        let query = insert.query.as_ref().ok_or_else(|| Error::internal("there is no query"))?;
        let checked = Arc::clone(insert);
        self.compute(move |parameters, scope| checked.check_constants(parameters, scope)).await?;
        self.matches(query).await
    }

    pub(super) async fn identities(&self, insert: &Insert, inputs: usize) -> Result<Identities> {
        let needed = |column| inputs * insert.identities_needed(column);
        self.draw(&insert.layout.schema, &needed).await
    }

    async fn propose(
        &self,
        insert: &Arc<Insert>,
        inputs: Vec<Vec<Value>>,
        blank: Edit,
        list: &mut EditList,
    ) -> Result<Verdict> {
        let mut identities = self.identities(insert, inputs.len()).await?;
        let insert = Arc::clone(insert);
        let proposing = self.bind(move |parameters, scope| {
            insert.reserve(inputs.len(), parameters, scope)?;
            let mut rows = Vec::new();
            let mut bytes = 0;
            for input in inputs.chunks(1) {
                // Defaults can make the rows far wider than their inputs.
                if bytes > TRANSACTION_BYTES_MAX {
                    return Err(outgrown());
                }
                let mut more = insert.propose(input, &mut identities, parameters, scope)?;
                bytes += more.iter().map(|row| row_bytes(row)).sum::<usize>();
                rows.append(&mut more);
            }
            Ok(Proposal::new(&insert, rows, &blank, parameters, scope))
        });
        let Proposal { edits, verdict } = proposing.await?;
        list.add(self.write, edits).await?;
        Ok(match verdict {
            Verdict::Rejected(error) => {
                let row = self.chunk.map_or(0, |chunk| chunk.earlier_rows) + list.edits.len() + 1;
                Verdict::Rejected(error.with_context(format!("INSERT, row {row}")))
            }
            verdict => verdict,
        })
    }

    /// The general form, which reads the existing rows and resolves each conflict on this node.
    async fn resolve(&self, insert: &Arc<Insert>, proposed: &[Edit]) -> Result<EditList> {
        let result = self.resolve_now(insert, proposed).await;
        let is_duplicate =
            result.as_ref().is_err_and(|it| it.state() == SqlState::UNIQUE_VIOLATION);
        let Some(transaction) = self.request.transaction.filter(|_| is_duplicate) else {
            return result;
        };
        transaction.lock_keys(&self.table, proposed, self.request).await.map_err(definite)?;
        self.resolve_now(insert, proposed).await
    }

    async fn resolve_now(&self, insert: &Arc<Insert>, proposed: &[Edit]) -> Result<EditList> {
        if !insert.arbiters.uniques.is_empty() {
            return self.arbitrate(insert, proposed).boxed().await;
        }
        let mut guarded = Guarded::start(self).await?;
        let mut written = HashSet::new();
        for batch in proposed.chunks(BATCH_ROWS) {
            let keys = Vec::from_iter(batch.iter().map(|edit| edit.key.clone()));
            let existing = self.stored_rows(&keys).await?;
            let mut updates = match &insert.conflict {
                Conflict::Update(upsert) => self.updates(upsert, batch, &existing).await?,
                Conflict::Fail | Conflict::Skip => Vec::new(),
            }
            .into_iter();
            let mut matches = Vec::new();
            for (edit, old) in batch.iter().zip(existing) {
                let is_repeated = written.contains(&edit.key);
                if let Some(error) = conflict_error(insert, edit, old.is_some(), is_repeated) {
                    guarded.add(matches).await?;
                    return Err(insert.layout.in_row(error, &edit.key));
                }
                let found = match old {
                    Some(old) => updates.next().flatten().map(|values| Match::of(old, values)),
                    None if is_repeated => None,
                    None => Some(Match::inserted(proposed_row(edit))),
                };
                written.extend(found.as_ref().map(|_| edit.key.clone()));
                matches.extend(found);
            }
            guarded.add(matches).await?;
        }
        check_moves(&guarded, proposed)?;
        Ok(guarded.finish())
    }

    /// Returns the assigned values for each row that exists, unless the filter rejects it.
    pub(super) async fn updates(
        &self,
        upsert: &Upsert,
        proposed: &[Edit],
        existing: &[Option<Row>],
    ) -> Result<Vec<Option<Vec<Value>>>> {
        let proposed = Vec::from_iter(proposed.iter().map(proposed_row));
        let existing = existing.to_vec();
        let mut decoder = self.decoder();
        let decoding = self.compute(move |_, _| {
            let mut inputs = Vec::new();
            for (new, old) in proposed.iter().zip(existing) {
                let Some(old) = old else { continue };
                let mut input = decoder.row(&new.key, &new.value)?;
                input.extend(decoder.row(&old.key, &old.value)?);
                inputs.push(input);
            }
            Ok(inputs)
        });
        self.apply(&upsert.formula, decoding.await?).await
    }
}

impl Proposal {
    fn new(
        insert: &Insert,
        rows: Vec<Vec<Value>>,
        blank: &Edit,
        parameters: &[Value],
        scope: &Scope<'_>,
    ) -> Self {
        let mut edits = Vec::with_capacity(rows.len());
        let mut verdict = Verdict::Short;
        for mut row in rows {
            let NewRow { key, value } = match insert.layout.finish(&mut row) {
                Ok(new) => new,
                Err(error) => return Self { edits, verdict: Verdict::Rejected(error) },
            };
            let mut edit = Edit { key, row: value, ..blank.clone() };
            if let Conflict::Update(upsert) = &insert.conflict {
                // An argument that fails is an error only if the key turns out to exist.
                match upsert.row_arguments(&mut row, &edit.key, parameters, scope) {
                    Ok(values) => edit.arguments = encode_arguments(&values),
                    Err(_) => verdict = Verdict::General,
                }
            }
            edits.push(edit);
        }
        Self { edits, verdict }
    }
}

pub(super) fn check_moves(guarded: &Guarded<'_>, proposed: &[Edit]) -> Result<()> {
    if guarded.has_moved && proposed.len() > 1 {
        return Err(Error::unsupported("changing a primary key in an upsert of several rows"));
    }
    Ok(())
}

pub(super) fn proposed_row(edit: &Edit) -> NewRow {
    NewRow { key: edit.key.clone(), value: edit.row.clone() }
}

/// Whether the keys are random, and nothing has been computed from them.
fn generates_keys(insert: &Insert) -> bool {
    let layout = &insert.layout;
    layout.schema.key == Key::Generated
        && !layout.given.contains(&layout.schema.columns.len())
        && matches!(insert.conflict, Conflict::Fail)
}

fn repeats(edits: &[Edit]) -> bool {
    let mut keys: HashSet<&[u8]> = HashSet::new();
    edits.len() > 1 && !edits.iter().all(|edit| keys.insert(&edit.key))
}

/// `is_repeated` says whether the statement has already written the key.
pub(super) fn conflict_error(
    insert: &Insert,
    edit: &Edit,
    exists: bool,
    is_repeated: bool,
) -> Option<Error> {
    match insert.conflict {
        Conflict::Fail if exists || is_repeated => Some(duplicate_key(insert, edit)),
        Conflict::Update(_) if is_repeated => Some(changed_twice()),
        _ => None,
    }
}

pub(super) fn changed_twice() -> Error {
    let message = "ON CONFLICT DO UPDATE cannot change the same row twice";
    Error::new(SqlState::CARDINALITY_VIOLATION, message)
}

pub(super) fn duplicate_key(insert: &Insert, edit: &Edit) -> Error {
    RowCodec::new(Arc::clone(&insert.layout.schema)).duplicate_key(&edit.key, &edit.row)
}

fn is_about_a_row(error: &Error) -> bool {
    matches!(error.state().as_str().get(..2), Some("21" | "22" | "23"))
}
