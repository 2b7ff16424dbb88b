//! Infers the constraints that `on conflict` names.

use breccia_postgres_values::{Result, SqlState, Type, Value};
use breccia_schema::{Formula, KeySource, Schema, Unique};

use super::Destination;
use crate::analyze::analyzer::{Analyzer, Clause};
use crate::analyze::fail;
use crate::analyze::stored::RowScope;
use crate::syntax::ddl;
use crate::syntax::writes::Arbiter;
use crate::tree::{Expr, ExprKind, conjuncts};
use crate::write::Arbiters;

impl<'a> Analyzer<'a> {
    /// Of several constraints on the same keys, one suffices to find a conflicting row, but a
    /// concurrent insert can violate any.
    pub(super) fn arbiters(&mut self, to: &Destination, arbiter: &'a Arbiter) -> Result<Arbiters> {
        let (nodes, predicate) = match arbiter {
            Arbiter::Any => {
                let uniques = to.table.uniques().iter().map(|it| it.id).collect();
                return Ok(Arbiters { has_key: true, uniques });
            }
            Arbiter::Constraint(name) => return named_arbiter(to, name),
            Arbiter::Columns { columns, predicate } => (columns, predicate),
        };
        let clause = Clause::Scalar("ON CONFLICT");
        let mut named = Vec::new();
        for node in nodes {
            named.push(self.expr_in(clause, node)?);
        }
        let predicate = self.condition_in(clause, predicate.as_ref())?;
        let key = to.table.primary_key().into_iter().filter_map(|at| to.columns.get(at));
        if are_same(&named, &Vec::from_iter(key.copied().map(Expr::from))) {
            return Ok(Arbiters::KEY);
        }
        let mut uniques = Vec::new();
        for unique in to.table.uniques() {
            if self.is_inferred(to, unique, &named, predicate.as_ref())? {
                uniques.push(unique.id);
            }
        }
        if uniques.is_empty() {
            let message = "no primary key or unique constraint has the columns of ON CONFLICT";
            return fail(SqlState::INVALID_COLUMN_REFERENCE, message);
        }
        Ok(Arbiters { has_key: false, uniques })
    }

    /// Whether an index has the named keys, and `predicate` has every condition of its own.
    fn is_inferred(
        &self,
        to: &Destination,
        unique: &Unique,
        named: &[Expr],
        predicate: Option<&Expr>,
    ) -> Result<bool> {
        let schema = to.schema()?;
        let form = unique.to_form();
        let mut keys = Vec::new();
        for key in &form.keys {
            match &key.source {
                KeySource::Expression(formula) => keys.push(self.stored(to, schema, formula)?),
                KeySource::Column(id) => {
                    let column = schema.position_of(*id).and_then(|at| to.columns.get(at));
                    keys.extend(column.copied().map(Expr::from));
                }
            }
        }
        let own = form.predicate.as_ref().map(|it| self.stored(to, schema, it)).transpose()?;
        let given = Vec::from_iter(conjuncts(predicate).into_iter().map(simplified));
        let is_implied =
            conjuncts(own.as_ref()).into_iter().all(|it| given.contains(&simplified(it)));
        Ok(is_implied && are_same(named, &keys))
    }

    fn stored(&self, to: &Destination, schema: &Schema, formula: &Formula) -> Result<Expr> {
        let table = &to.table.sql_name().name;
        let node = ddl::expression(&formula.sql)?;
        RowScope { scope: self.scope, table, columns: &schema.columns }.value(&node)
    }
}

fn are_same(named: &[Expr], keys: &[Expr]) -> bool {
    named.iter().all(|it| keys.contains(it)) && keys.iter().all(|it| named.contains(it))
}

/// Spells `a = true` as `a`, and `a = false` as `not a`.
fn simplified(condition: &Expr) -> Expr {
    if let ExprKind::Call { routine, arguments } = &condition.kind
        && routine.name == "="
        && let [operand, Expr { kind: ExprKind::Constant(Value::Bool(truth)), .. }] = &**arguments
    {
        let negated = || Expr::new(ExprKind::Not(Box::new(operand.clone())), Type::BOOL);
        return if *truth { operand.clone() } else { negated() };
    }
    condition.clone()
}

fn named_arbiter(to: &Destination, name: &str) -> Result<Arbiters> {
    let schema = to.schema()?;
    let table = to.table.sql_name().name;
    if !to.table.primary_key().is_empty() && name == to.table.primary_key_name() {
        Ok(Arbiters::KEY)
    } else if let Some(it) = schema.uniques.iter().find(|it| it.is_constraint && it.name == name) {
        Ok(Arbiters { has_key: false, uniques: vec![it.id] })
    } else if schema.checks.iter().any(|check| check.name == name)
        || schema.foreign_keys.iter().any(|key| key.name == name)
    {
        fail(SqlState::WRONG_OBJECT_TYPE, format!("constraint \"{name}\" is not unique"))
    } else {
        fail(SqlState::UNDEFINED_OBJECT, format!("table \"{table}\" has no constraint \"{name}\""))
    }
}
