//! A whole statement that writes: to one table, or to several through its `with` clause.

use std::sync::Arc;

use breccia_postgres_values::{Result, Type};

use super::{Size, TableWrite, WriteOptions};
use crate::Analyzed;
use crate::syntax::{Token, writes};
use crate::tree::{CteId, Expr, Output};

/// A write whose names and types are not resolved yet.
#[derive(Clone, Debug)]
pub struct WriteSyntax {
    pub(crate) statement: Arc<writes::Statement>,
    /// The number of parameters that are spelled `?`.
    pub(crate) placeholders: usize,
}

/// The plan of a write. It is valid until a table that it names changes.
#[derive(Debug)]
pub struct Write {
    /// The declared or inferred type of each parameter.
    pub parameters: Vec<Type>,
    /// The columns of the result, if there is one.
    pub outputs: Option<Arc<[Output]>>,
    /// The work.
    pub plan: WritePlan,
}

/// The kinds of [`Write`].
#[derive(Debug)]
pub enum WritePlan {
    /// A statement that changes one table.
    Single(Arc<TableWrite>),
    /// The items of a `with` clause that writes, followed by the statement that has the result.
    Compound(Vec<Stage>),
    /// `set constraints`, which makes the checks that earlier writes have deferred.
    Constraints(SetConstraints),
}

/// A part of [`WritePlan::Compound`]. It must be [filled](super::Drawn::fill) with the rows of the
/// earlier ones, and must not see their changes.
#[derive(Debug)]
pub struct Stage {
    /// The ID by which later stages read the rows.
    pub id: Option<CteId>,
    /// The work.
    pub work: StageWork,
}

/// The kinds of [`Stage`].
#[derive(Debug)]
pub enum StageWork {
    /// A query.
    Query(Arc<Analyzed>),
    /// A write.
    Write(Arc<TableWrite>),
}

/// `set constraints`.
#[derive(Debug)]
pub struct SetConstraints {
    /// The ids of the deferrable foreign keys that are named, or `None` for `all`.
    pub keys: Option<Vec<u64>>,
    /// Whether their checks wait for the commit.
    pub is_deferred: bool,
}

impl WriteSyntax {
    /// Whether the tokens start as a write or `set constraints` does, or have a write in `with`.
    pub fn is_write(tokens: &[Token]) -> bool {
        writes::Statement::starts(tokens)
    }

    /// Parses all of `tokens` as one write.
    pub fn from_tokens(tokens: &[Token]) -> Result<Self> {
        let (statement, placeholders) = writes::Statement::parse(tokens)?;
        Ok(Self { statement: Arc::new(statement), placeholders })
    }
}

impl Write {
    /// The first words of the command tag, such as `INSERT`.
    pub fn verb(&self) -> &'static str {
        match &self.plan {
            WritePlan::Constraints(_) => "SET CONSTRAINTS",
            _ => self.last_write().map_or("SELECT", TableWrite::verb),
        }
    }

    /// The command tag for this number of rows.
    pub fn tag(&self, count: u64) -> String {
        match &self.plan {
            WritePlan::Constraints(_) => self.verb().to_owned(),
            _ => self.last_write().map_or_else(|| format!("SELECT {count}"), |it| it.tag(count)),
        }
    }

    /// Whether a read-only transaction must reject the statement.
    pub const fn changes_rows(&self) -> bool {
        !matches!(self.plan, WritePlan::Constraints(_))
    }

    /// The write that has the statement's result, unless a query does.
    pub fn last_write(&self) -> Option<&TableWrite> {
        match &self.plan {
            WritePlan::Single(write) => Some(write),
            WritePlan::Compound(stages) => stages.last()?.write().map(Arc::as_ref),
            WritePlan::Constraints(_) => None,
        }
    }

    /// Like [`TableWrite::may_read_other_rows`], for the whole statement.
    pub fn may_read_other_rows(&self, options: WriteOptions) -> bool {
        match &self.plan {
            WritePlan::Single(write) => write.may_read_other_rows(options),
            WritePlan::Compound(_) => true,
            WritePlan::Constraints(_) => false,
        }
    }

    /// Estimates the plan's size in memory.
    pub fn size_bytes(&self) -> usize {
        let of_stage = |stage: &Stage| {
            stage.write().map_or_else(
                || {
                    let size = Size::of(&stage.roots());
                    size.expressions * size_of::<Expr>() + size.constant_bytes
                },
                |write| write.size_bytes(),
            )
        };
        size_of::<Self>()
            + match &self.plan {
                WritePlan::Single(write) => write.size_bytes(),
                WritePlan::Compound(stages) => stages.iter().map(of_stage).sum(),
                WritePlan::Constraints(_) => 0,
            }
    }

    pub(crate) fn roots(&self) -> Vec<&Expr> {
        match &self.plan {
            WritePlan::Single(write) => write.roots(),
            WritePlan::Compound(stages) => stages.iter().flat_map(Stage::roots).collect(),
            WritePlan::Constraints(_) => Vec::new(),
        }
    }
}

impl Stage {
    /// The write, unless the stage is a query.
    pub const fn write(&self) -> Option<&Arc<TableWrite>> {
        if let StageWork::Write(write) = &self.work { Some(write) } else { None }
    }

    /// The columns of the result, if there is one.
    pub(crate) fn outputs(&self) -> Option<Arc<[Output]>> {
        match &self.work {
            StageWork::Query(analyzed) => Some(analyzed.query.outputs.as_slice().into()),
            StageWork::Write(write) => write.outputs.clone(),
        }
    }

    fn roots(&self) -> Vec<&Expr> {
        let mut roots = Vec::new();
        match &self.work {
            StageWork::Query(analyzed) => analyzed.query.roots(&mut roots),
            StageWork::Write(write) => roots = write.roots(),
        }
        roots
    }
}
