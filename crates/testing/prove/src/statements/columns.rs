//! Takes one column after another through all kinds of schema change, and audits the rows after each.
//!
//! No statement can succeed twice, so one with an unknown outcome may be repeated, and may also
//! arrive at any later time.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use breccia_client::Table;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::session::{CHECK_VIOLATION, Failure, Interface, Session};
use super::shared::{Check, DEADLINE, PASS_DEADLINE, Shared, integer, key};
use super::writers::{IDS, INITIAL_ROWS, Writes};

pub(super) const CHANGES: Check = "schema changes with an audit of all rows";
const ADDED: Check = "columns dropped, and added with a default";
const CONSTRAINED: Check = "constraints added";
const RENAMED: Check = "columns renamed";
const RETYPED: Check = "columns retyped, and constraints dropped";
const ABANDONED: Check = "constraints rejected because of a row";
pub(super) const CHECKS: [Check; 6] = [CHANGES, CONSTRAINED, ABANDONED, RENAMED, RETYPED, ADDED];

const COLUMNS: &str = "v bigint not null default 0 check (v >= 0), a1 int not null default 1";
/// The row that violates each new constraint. No writer has this id.
const OFFENDER: i64 = IDS;
/// The longest time by which the offending row follows the statement that it races.
const RACE_WINDOW: Duration = Duration::from_millis(100);

/// The table `altered`.
pub(super) struct Columns {
    pub(super) shared: Arc<Shared>,
    pub(super) table: Table,
    pub(super) writes: Mutex<Writes>,
    form: Mutex<Form>,
}

/// The state of the changing column, whose value in every row is its generation.
#[derive(Debug, Clone, Copy)]
pub(super) struct Form {
    generation: u32,
    stage: Stage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Added,
    Constrained,
    Renamed,
    Retyped,
}

struct Change {
    actions: String,
    /// The SQLSTATE of the statement once it has taken effect.
    when_repeated: &'static str,
    check: Check,
    to: Form,
}

impl Columns {
    pub(super) async fn create(shared: Arc<Shared>) -> Result<Self> {
        let table = shared.create_table("altered", COLUMNS, INITIAL_ROWS).await?;
        Ok(Self {
            shared,
            table,
            writes: Mutex::new(Writes::initial()),
            form: Mutex::new(Form::FIRST),
        })
    }

    /// The form after the last change that is known to have taken effect.
    pub(super) fn form(&self) -> Form {
        *self.form.lock()
    }

    pub(super) async fn run(self: Arc<Self>, mut random: StdRng) -> Result<()> {
        while self.shared.continues_after(10, &mut random).await {
            let from = self.form();
            let change = from.next();
            if from.stage != Stage::Added {
                self.alter(&change, &mut random).await?;
            } else if self.shared.count(ABANDONED) == 0 {
                self.offend(from, Duration::ZERO).await;
                self.alter(&change, &mut random).await?;
            } else {
                let racing = self.offend(from, RACE_WINDOW.mul_f64(random.random()));
                tokio::join!(self.alter(&change, &mut random), racing).0?;
            }
            *self.form.lock() = change.to;
            self.audit().await.with_context(|| format!("after `{}`", change.actions))?;
            self.shared.add(change.check);
            self.shared.add(CHANGES);
        }
        Ok(())
    }

    /// Writes a row that the next constraint forbids. The audit finds it if both succeed.
    async fn offend(&self, from: Form, delay: Duration) {
        sleep(delay).await;
        let row = format!(r#"{{"id":{OFFENDER},"v":0,"a{}":-1}}"#, from.generation);
        if let Err(error) = self.table.put(key(OFFENDER), row).deadline(DEADLINE).await {
            self.shared.note_error(ABANDONED, &error);
        }
    }

    /// Repeats a change until it has taken effect.
    async fn alter(&self, change: &Change, random: &mut StdRng) -> Result<()> {
        let mut session = Session::new(&self.shared, PASS_DEADLINE, random.random());
        let sql = format!("alter table altered {}", change.actions);
        let mut is_doubtful = false;
        while let Err(failure) = session.execute(Interface::random(random), &sql, &[]).await {
            if failure.has_state(change.when_repeated) {
                ensure!(is_doubtful, "`{sql}` took effect without success or doubt: {failure}");
                break;
            }
            is_doubtful |= matches!(failure, Failure::Unknown(_));
            if failure.has_state(CHECK_VIOLATION) {
                ensure!(change.to.stage == Stage::Constrained, "`{sql}` was {failure}");
                self.shared.add(ABANDONED);
                // If the row stays, the next attempt finds it again.
                let _ = self.table.delete(key(OFFENDER)).deadline(DEADLINE).await;
            }
            self.shared.note_error(change.check, &failure);
            self.shared.back_off(CHANGES, failure.into()).await?;
        }
        Ok(())
    }

    /// Checks that every row has the current form, and a value that the responses allow.
    pub(super) async fn audit(&self) -> Result<()> {
        let latest = self.writes.lock().latest();
        let rows = self.shared.settled_rows(CHANGES, &self.table, OFFENDER + 1).await?;
        let form = self.form();
        let writes = self.writes.lock();
        for id in 0..=OFFENDER {
            let found = rows.get(&id).map(|row| form.value_of(id, row)).transpose()?;
            writes.check(id, found, latest.get(&id).copied())?;
        }
        Ok(())
    }
}

impl Form {
    const FIRST: Self = Self { generation: 1, stage: Stage::Added };

    fn next(self) -> Change {
        let old = self.generation;
        let new = old + 1;
        match self.stage {
            Stage::Added => Change {
                actions: format!("add constraint c{old} check (a{old} > 0)"),
                when_repeated: "42710",
                check: CONSTRAINED,
                to: Self { stage: Stage::Constrained, ..self },
            },
            Stage::Constrained => Change {
                actions: format!("rename a{old} to b{old}"),
                when_repeated: "42703",
                check: RENAMED,
                to: Self { stage: Stage::Renamed, ..self },
            },
            Stage::Renamed => Change {
                actions: format!(
                    "drop constraint c{old}, alter b{old} type text, alter b{old} set default '{old}'"
                ),
                when_repeated: "42704",
                check: RETYPED,
                to: Self { stage: Stage::Retyped, ..self },
            },
            Stage::Retyped => Change {
                actions: format!("drop b{old}, add a{new} int not null default {new}"),
                when_repeated: "42703",
                check: ADDED,
                to: Self { generation: new, stage: Stage::Added },
            },
        }
    }

    pub(super) fn row(self, id: i64, value: i64) -> Value {
        let Self { generation, stage } = self;
        let letter = if matches!(stage, Stage::Added | Stage::Constrained) { 'a' } else { 'b' };
        let name = format!("{letter}{generation}");
        let member =
            if stage == Stage::Retyped { json!(generation.to_string()) } else { json!(generation) };
        json!({ "id": id, "v": value, name: member })
    }

    /// Returns the column `v` of a row, if the row has exactly this form.
    fn value_of(self, id: i64, row: &Value) -> Result<i64> {
        let value = integer(row, "v").filter(|value| *row == self.row(id, *value));
        value.with_context(|| format!("row {id} does not fit the schema {self:?}: {row}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_that_a_change_has_missed_is_reported() {
        let mut form = Form::FIRST;
        for [fitting, missed] in [
            [r#""a1":1"#, r#""a1":-1"#],
            [r#""b1":1"#, r#""a1":1"#],
            [r#""b1":"1""#, r#""b1":1"#],
            [r#""a2":2"#, r#""a2":2,"b1":"1""#],
            [r#""a2":2"#, r#""a2":null"#],
        ] {
            form = form.next().to;
            let row =
                |members: &str| format!(r#"{{"id":3,"v":9,{members}}}"#).parse::<Value>().unwrap();
            assert_eq!(form.value_of(3, &row(fitting)).unwrap(), 9);
            assert!(form.value_of(3, &row(missed)).is_err(), "{missed}");
        }
    }
}
