//! Resolves the names and types of a query by PostgreSQL's rules.

mod analyzer;
pub(crate) mod hints;
mod lifting;
mod namespace;

mod asof;
mod ctes;
mod draws;
mod grouping;
mod joins;
mod locking;
mod qualify;
mod queries;
mod references;
mod select;
mod sources;
mod splits;
mod stored_views;
mod views;
mod windows;
pub(crate) mod writes;

mod calls;
mod coercion;
mod comparisons;
mod containers;
mod expressions;
mod extensions;
mod overloads;
mod own;
pub(crate) mod stored;
mod user_types;

#[cfg(test)]
mod tests;

use std::sync::{Arc, OnceLock};

use breccia_postgres_values::limits::NAME_BYTES_MAX;
use breccia_postgres_values::{Error, Result, SqlState, Type, Value};

use crate::local::Plan;
use crate::locking::{self as locks, LockingQuery};
use crate::tree::{Expr, ExprKind, Query};
use crate::{QuerySyntax, Scope, UserTable};
pub(crate) use analyzer::Analyzer;
pub(crate) use coercion::{Folding, number_value};
pub(crate) use extensions::TRY_CAST;
pub(crate) use lifting::Lifting;
pub(crate) use references::view_of;
pub(crate) use stored_views::{grouped_keys, view_definition, view_query};
pub(crate) use user_types::{DOMAIN_CAST, ENUM_COMPARISONS};

/// The declared type of a parameter that is a list, but whose items take their type from its place.
pub const UNTYPED_LIST: Type = Type::UNKNOWN.array();

/// A query whose names and types are resolved. It is valid until a table that it names changes.
#[derive(Clone, Debug)]
pub struct Analyzed {
    /// The typed tree.
    pub query: Query,
    /// The declared or inferred type of each parameter.
    pub parameters: Vec<Type>,
    /// The highest number of a placeholder in the text. More parameters may have been declared.
    pub placeholders: usize,
    /// The user tables that the query reads, without repetitions.
    pub tables: Vec<Arc<UserTable>>,
    /// The plan of the row executor, if it supports the query.
    pub(crate) plan: OnceLock<Option<Arc<Plan>>>,
    locking: Option<&'static str>,
    /// The first of the queries that lock rows, once it has been needed.
    pub(crate) first_locking: OnceLock<Arc<LockingQuery>>,
}

impl Analyzed {
    /// Wraps a query within a write, whose own list has the types of the parameters.
    pub(crate) fn inner(mut query: Query, tables: &[Arc<UserTable>]) -> Self {
        Self {
            locking: locks::first_in(&mut query).map(|locking| locking.statement()),
            query,
            parameters: Vec::new(),
            placeholders: 0,
            tables: tables.to_vec(),
            plan: OnceLock::new(),
            first_locking: OnceLock::new(),
        }
    }

    /// The statement's name, such as `SELECT FOR UPDATE`, if it locks the rows of any table.
    #[must_use]
    pub const fn locking(&self) -> Option<&'static str> {
        self.locking
    }

    /// Whether running the query can do more than return rows.
    #[must_use]
    pub fn may_have_effects(&self) -> bool {
        self.locking.is_some() || self.query.is_volatile()
    }
}

/// Analyzes a query. The type of a parameter that is `None` or beyond the list is inferred.
pub fn analyze(
    syntax: &QuerySyntax,
    parameters: &[Option<Type>],
    scope: &Scope<'_>,
) -> Result<Analyzed> {
    Analyzer::declaring(*scope, parameters).analyzed(syntax)
}

/// Like [`analyze()`], but reads each parameter that has a value in `literals` as a quoted literal or
/// a null. Unlike a parameter, a literal can have another type in each place, or name a table.
pub fn analyze_with_literals(
    syntax: &QuerySyntax,
    parameters: &[Option<Type>],
    literals: &[Option<Value>],
    scope: &Scope<'_>,
) -> Result<Analyzed> {
    let mut analyzer = Analyzer::declaring(*scope, parameters);
    analyzer.literal_parameters = literals;
    analyzer.analyzed(syntax)
}

impl<'a> Analyzer<'a> {
    pub(crate) fn analyzed(&mut self, syntax: &'a QuerySyntax) -> Result<Analyzed> {
        self.may_lock = true;
        let mut query = *self.query(&syntax.0)?;
        let mut roots = Vec::new();
        query.roots(&mut roots);
        check(&roots, self.bound_parameters())?;
        // Names are not truncated earlier, because those of Breccia's tables may be longer.
        for output in &mut query.outputs {
            output.name.truncate(output.name.floor_char_boundary(NAME_BYTES_MAX));
        }
        let locking = (self.lock_count > 0).then(|| locks::first_in(&mut query)).flatten();
        Ok(Analyzed {
            query,
            parameters: self.parameters.clone(),
            placeholders: syntax.0.placeholders,
            tables: std::mem::take(&mut self.tables),
            plan: OnceLock::new(),
            locking: locking.map(|locking| locking.statement()),
            first_locking: OnceLock::new(),
        })
    }
}

/// Makes the checks that need the finished tree. `parameters` are those that the client binds.
fn check(roots: &[&Expr], parameters: &[Type]) -> Result<()> {
    let failure = |state, index: usize| {
        fail(state, format!("could not determine data type of parameter ${}", index + 1))
    };
    if let Some(index) = parameters.iter().position(|ty| Type::of(ty.scalar) == Type::UNKNOWN) {
        return failure(SqlState::INDETERMINATE_DATATYPE, index);
    }
    let mut outcome = Ok(());
    let mut visit = |expr: &Expr| match (&expr.kind, expr.ty) {
        _ if outcome.is_err() => {}
        (ExprKind::Parameter(index), Type::UNKNOWN) if *index < parameters.len() => {
            outcome = failure(SqlState::AMBIGUOUS_PARAMETER, *index)
        }
        _ => outcome = containers::check_vector_casts(expr),
    };
    for root in roots {
        root.walk(&mut visit);
    }
    outcome
}

fn fail<T>(state: SqlState, message: impl Into<String>) -> Result<T> {
    Err(Error::new(state, message))
}
