//! Names the columns of a select list that DataFusion would reject as duplicates.
//!
//! DataFusion names a column after its expression without the casts, so even `price` and
//! `cast(price as double)` collide. A name that the query chooses with `AS` is never changed.

use std::collections::{HashMap, HashSet};
use std::ops::ControlFlow;

use datafusion::common::DataFusionError;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::helpers::attached_token::AttachedToken;
use datafusion::sql::sqlparser::ast::{
    CaseWhen, ExcludeSelectItem, Expr, GroupByExpr, Ident, OrderByKind, PipeOperator, Query,
    Select, SelectItem, SetExpr, Value, VisitorMut, WildcardAdditionalOptions,
};

use crate::walk::{visit_expressions, visit_expressions_mut, walk};

/// Whether planning failed because two expressions have the same name.
pub(crate) fn is_collision(error: &DataFusionError) -> bool {
    let message = error.to_string();
    ["require unique expression names", "Schema contains", "Ambiguous reference"]
        .iter()
        .any(|it| message.contains(it))
}

/// Makes casts visible in the names of groups, aggregates and windows, which have no aliases.
/// Each cast of a column or a null is wrapped in a `CASE` that mentions its type, and that the optimizer
/// removes.
pub(crate) fn distinguish_casts(statement: &mut Statement) {
    if let Statement::Statement(statement) = statement {
        let _: ControlFlow<()> = walk(statement, &mut Casts);
    }
}

struct Casts;

impl VisitorMut for Casts {
    type Break = ();

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        for item in &mut select.projection {
            if let SelectItem::UnnamedExpr(expr) = item
                && contains(expr, |it| matches!(it, Expr::Cast { .. }))
            {
                let alias = Ident::with_quote('"', expr.to_string());
                *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias };
            }
        }
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if let Expr::Cast { kind, data_type, .. } = &*expr
            && contains(expr, |it| column(it).is_some() || is_null(it))
        {
            let label = Expr::value(Value::SingleQuotedString(format!("{kind:?} {data_type}")));
            let condition = Expr::IsNotNull(Box::new(label));
            *expr = Expr::Case {
                case_token: AttachedToken::empty(),
                end_token: AttachedToken::empty(),
                operand: None,
                conditions: vec![CaseWhen { condition, result: expr.clone() }],
                else_result: None,
            };
        }
        ControlFlow::Continue(())
    }
}

fn is_null(expr: &Expr) -> bool {
    matches!(expr, Expr::Value(it) if it.value == Value::Null)
}

fn contains(expr: &Expr, test: impl Fn(&Expr) -> bool) -> bool {
    let visit =
        |it: &Expr| if test(it) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) };
    visit_expressions(expr, visit).is_break()
}

/// Adds the empty grouping set to a `ROLLUP` or `CUBE` that stands alone, which does not change the
/// result. DataFusion then lists the sets one by one, and accepts a repeated key.
pub(crate) fn list_grouping_sets(statement: &mut Statement) {
    if let Statement::Statement(statement) = statement {
        let _: ControlFlow<()> = walk(statement, &mut GroupingSets);
    }
}

struct GroupingSets;

impl VisitorMut for GroupingSets {
    type Break = ();

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        if let GroupByExpr::Expressions(keys, _) = &mut select.group_by
            && matches!(keys.as_slice(), [Expr::Cube(_) | Expr::Rollup(_)])
        {
            keys.push(Expr::GroupingSets(vec![Vec::new()]));
        }
        ControlFlow::Continue(())
    }
}

/// Gives repeated columns aliases such as `price_1`.
pub(crate) fn rename(statement: &mut Statement) {
    if let Statement::Statement(statement) = statement {
        let _: ControlFlow<()> = walk(statement, &mut Renamer);
    }
}

struct Renamer;

impl VisitorMut for Renamer {
    type Break = ();

    /// In `SELECT a AS id … ORDER BY t.id`, DataFusion would select both columns as `id`. The sort
    /// key is selected under another name instead, and dropped after the sort.
    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        if let (SetExpr::Select(select), Some(order)) = (query.body.as_mut(), &mut query.order_by)
            && let OrderByKind::Expressions(keys) = &mut order.kind
            && select.distinct.is_none()
        {
            let names: HashSet<_> = select.projection.iter().filter_map(name_of).collect();
            let collides = |it: &Expr| {
                matches!(it, Expr::CompoundIdentifier(_)) && names.contains(&default_name(it))
            };
            let mut hidden = Vec::new();
            for key in keys.iter_mut().filter(|key| contains(&key.expr, collides)) {
                let alias = Ident::new(format!("__sort_{}", hidden.len()));
                hidden.push(vec![alias.clone()].into());
                let expr = std::mem::replace(&mut key.expr, Expr::Identifier(alias.clone()));
                select.projection.push(SelectItem::ExprWithAlias { expr, alias });
            }
            if !hidden.is_empty() {
                let opt_exclude = Some(ExcludeSelectItem::Multiple(hidden));
                let others = WildcardAdditionalOptions { opt_exclude, ..Default::default() };
                let exprs = vec![SelectItem::Wildcard(others)];
                query.pipe_operators.insert(0, PipeOperator::Select { exprs });
            }
        }
        ControlFlow::Continue(())
    }

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        let items = &mut select.projection;
        let wildcards = items.iter().filter(|it| name_of(it).is_none());
        let wildcards: HashSet<_> = wildcards.map(ToString::to_string).collect();
        // Other clauses can refer to aliases and to plain columns, so these keep their names.
        let named = items
            .iter()
            .filter(|it| !matches!(it, SelectItem::UnnamedExpr(expr) if column(expr).is_none()));
        let mut taken: HashSet<_> = named.filter_map(name_of).collect();
        let (mut columns, mut suffixes) = (HashSet::new(), HashMap::<_, usize>::new());
        for item in items {
            let SelectItem::UnnamedExpr(expr) = item else { continue };
            let name = default_name(expr);
            let is_repeated = match column(expr) {
                Some(_) => !columns.insert(name.clone()) || is_covered(expr, &wildcards),
                None => !taken.insert(name.clone()) || (!wildcards.is_empty() && is_word(&name)),
            };
            if is_repeated {
                let suffix = suffixes.entry(name.clone()).or_insert(1);
                while !taken.insert(format!("{name}_{suffix}")) {
                    *suffix += 1;
                }
                let alias = Ident::with_quote('"', format!("{name}_{suffix}"));
                *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias };
            }
        }
        ControlFlow::Continue(())
    }
}

/// Whether one of the wildcards is certain to include a column.
fn is_covered(column: &Expr, wildcards: &HashSet<String>) -> bool {
    let text = column.to_string();
    let of_table = text.rsplit_once('.').map(|(table, _)| format!("{table}.*"));
    wildcards.contains("*") || of_table.is_some_and(|it| wildcards.contains(&it))
}

fn is_word(name: &str) -> bool {
    name.chars().all(|it| it.is_alphanumeric() || it == '_')
}

fn name_of(item: &SelectItem) -> Option<String> {
    match item {
        SelectItem::UnnamedExpr(expr) => Some(default_name(expr)),
        SelectItem::ExprWithAlias { alias, .. } => Some(normalized(alias)),
        _ => None,
    }
}

/// Returns a name that is equal for expressions that DataFusion names alike.
fn default_name(expr: &Expr) -> String {
    let mut expr = expr.clone();
    let _: ControlFlow<()> = visit_expressions_mut(&mut expr, |expr| {
        let name = match &*expr {
            Expr::Cast { expr: inner, .. } | Expr::Nested(inner) => Some(inner.to_string()),
            Expr::Subquery(query) => {
                query.body.as_select().and_then(|select| name_of(select.projection.first()?))
            }
            Expr::Exists { .. } => Some("exists".to_owned()),
            Expr::InSubquery { .. } => Some("in".to_owned()),
            other => column(other).map(normalized),
        };
        if let Some(name) = name {
            *expr = Expr::Identifier(Ident::new(name));
        }
        ControlFlow::Continue(())
    });
    expr.to_string()
}

fn column(expr: &Expr) -> Option<&Ident> {
    match expr {
        Expr::Identifier(name) => Some(name),
        Expr::CompoundIdentifier(parts) => parts.last(),
        _ => None,
    }
}

/// Returns an identifier as DataFusion compares it.
pub(crate) fn normalized(name: &Ident) -> String {
    if name.quote_style.is_some() { name.value.clone() } else { name.value.to_ascii_lowercase() }
}
