//! Translates a query over user tables into the engine's relational [`algebra`].
//!
//! The engine's own operators are used only where they agree with PostgreSQL's and cannot fail
//! (`native`). Every other expression becomes a [`Program`], which the plan calls as a function.
//! Parameters and other constants are evaluated first (`fold`), so that the engine can derive key
//! ranges and choose indexes.

pub mod algebra;
mod fold;
mod form;
mod literal;

mod block;
mod expression;
mod filter_order;
mod grouping;
mod guards;
mod native;
mod query;
mod sets;
mod source;
mod volatile;
mod window;

mod aggregation;
mod description;
mod program;
mod search;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use breccia_postgres_values::{Result, SqlState, Type, Value};

pub use aggregation::Aggregation;
pub use description::CONSTANT_ROWS;
pub(crate) use filter_order::cost;
pub(crate) use fold::folded;
pub use form::{Form, read_date, read_encoded, read_real, read_text, read_timestamp};
pub(crate) use literal::{Test, mirrored, without_widening};
pub use program::{Program, ProgramKind};
pub(crate) use search::SORTED_POSITION;

use crate::tree::{ColumnId, CteId, ExprKind, Query};
use crate::{Analyzed, Scope, UserTable};

/// The name of a function that the engine must provide. It converts a 64-bit integer to a
/// `decimal(19, 0)`, without the checks that make a cast slow.
pub const WIDEN: &str = "pg_widen";

/// The name of a function that the engine must provide. From a `json` column, the row's value and
/// the column's name, it returns the stored JSON. The column alone lacks the quotes of a string.
pub const DOCUMENT: &str = "pg_document";

/// The column that holds a row's whole value.
const VALUE: &str = "_value";

/// One execution of a query, as the engine runs it.
#[derive(Debug, Clone)]
pub struct Translation {
    /// The operators.
    pub plan: algebra::Plan,
    /// The numbers of the `with` queries that must run only once for all their readers.
    pub stored: HashSet<u32>,
    /// The functions that `plan` calls, which hold its long constants and its constant rows.
    pub programs: Arc<[Arc<Program>]>,
    /// The tables that `plan` reads. With other column types, the same plan has another meaning.
    pub tables: Vec<Arc<UserTable>>,
    /// The types of the columns that `plan` returns. Any further column is not an output.
    pub types: Arc<[Type]>,
}

/// The state of one translation.
struct Translator<'a> {
    scope: &'a Scope<'a>,
    /// The columns that any expression reads.
    used: HashSet<ColumnId>,
    /// The way to read each column in the `select` that is being built.
    bindings: HashMap<ColumnId, block::Typed>,
    /// The stored column behind each call that pads a `character(n)`, by the call.
    unpadded: HashMap<algebra::Term, block::Typed>,
    ctes: HashMap<CteId, sets::NamedRows>,
    programs: Vec<program::Definition>,
    stored: HashSet<u32>,
    /// The number of names and columns that have been generated.
    generated: u32,
    /// The number of reasons so far to run the enclosing `with` queries only once: results that can
    /// differ between runs, and repeated reads, which would double the plan at each step of a chain.
    reasons_to_store: usize,
    /// The number of recursive queries around the current place.
    recursions: usize,
    /// The weight of a list in the plan. A longer one travels in a program.
    list_weight_max: usize,
}

/// Translates a query for one execution with these parameters.
///
/// # Errors
/// A constant expression fails, or the query is too large or not supported on user tables.
pub fn translate(
    analyzed: &Analyzed,
    parameters: &[Value],
    scope: &Scope<'_>,
) -> Result<Translation> {
    let mut query = analyzed.query.clone();
    fold::Folder { parameters, scope }.query(&mut query)?;
    guards::guard_subqueries(&mut query)?;
    volatile::tie_calls_to_rows(&mut query)?;
    let attempt = |list_weight_max| translate_folded(analyzed, &query, scope, list_weight_max);
    attempt(native::LIST_WEIGHT_MAX).or_else(|error| match error.state() {
        // Lists that fit the plan one by one may not fit it together.
        SqlState::STATEMENT_TOO_COMPLEX => attempt(native::SHORT_LIST_WEIGHT_MAX),
        _ => Err(error),
    })
}

fn translate_folded(
    analyzed: &Analyzed,
    query: &Query,
    scope: &Scope<'_>,
    list_weight_max: usize,
) -> Result<Translation> {
    let mut used = HashSet::new();
    query.walk(&mut |expr| {
        if let ExprKind::Column(id) = expr.kind {
            used.insert(id);
        }
    });
    let mut translator = Translator {
        scope,
        used,
        bindings: HashMap::new(),
        unpadded: HashMap::new(),
        ctes: HashMap::new(),
        programs: Vec::new(),
        stored: HashSet::new(),
        generated: 0,
        reasons_to_store: 0,
        recursions: 0,
        list_weight_max,
    };
    Ok(Translation {
        plan: translator.statement(query)?,
        stored: translator.stored,
        programs: Program::all(translator.programs, scope.context).map(Arc::new).collect(),
        tables: analyzed.tables.clone(),
        types: query.outputs.iter().map(|output| output.ty).collect(),
    })
}
