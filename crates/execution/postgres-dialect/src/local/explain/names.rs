//! Writes expressions with the client's names, and numbers their subqueries.

use breccia_postgres_values::{Result, quote_identifier};

use super::Describer;
use crate::explain::{Node, conjunction, expression, sort_key};
use crate::tree::{Column, Expr, ExprKind, SortKey, Subquery, SubqueryKind};

impl<'q> Describer<'q> {
    /// Names the columns of a source.
    pub(super) fn name_columns<'n>(
        &mut self,
        source: &str,
        columns: &[Column],
        names: impl Iterator<Item = &'n str>,
    ) {
        self.sources += 1;
        let mut qualifier = String::new();
        if self.is_qualified {
            qualifier = format!("{}.", quote_identifier(source));
        }
        self.define(columns, names.map(|name| format!("{qualifier}{}", quote_identifier(name))));
    }

    pub(super) fn define(&mut self, columns: &[Column], labels: impl IntoIterator<Item = String>) {
        self.labels.extend(columns.iter().map(|column| column.id).zip(labels));
    }

    /// Writes an expression. Its subqueries wait for [`Describer::attach`].
    pub(super) fn text(&mut self, expr: &'q Expr) -> String {
        let mut pending = vec![expr];
        while let Some(part) = pending.pop() {
            if let ExprKind::Subquery(subquery) = &part.kind {
                self.number(subquery);
            }
            pending.extend(part.children().into_iter().rev());
        }
        self.written(expr)
    }

    pub(super) fn texts(&mut self, exprs: impl IntoIterator<Item = &'q Expr>) -> Vec<String> {
        exprs.into_iter().map(|expr| self.text(expr)).collect()
    }

    pub(super) fn sort_keys(&mut self, keys: &'q [SortKey]) -> Vec<String> {
        let text =
            |it: &'q SortKey| sort_key(&self.text(&it.expr), it.is_descending, it.nulls_first);
        keys.iter().map(text).collect()
    }

    /// Joins conditions, except those that the current step shows for its index.
    pub(super) fn condition(&mut self, conditions: &[&'q Expr]) -> Option<String> {
        let mut texts = self.texts(conditions.iter().copied());
        texts.retain(|text| !self.index_conditions.contains(text));
        conjunction(texts)
    }

    /// Returns the number of a subquery's plan.
    pub(super) fn number(&mut self, subquery: &'q Subquery) -> usize {
        if let Some(position) = self.subplans.iter().position(|it| std::ptr::eq(*it, subquery)) {
            return position + 1;
        }
        self.subplans.push(subquery);
        let number = self.subplans.len();
        if let SubqueryKind::Quantified { columns, .. } = &subquery.kind {
            let labels = (1..=columns.len()).map(|at| format!("(SubPlan {number}).col{at}"));
            self.define(columns, labels);
        }
        number
    }

    /// Adds the plans of the subqueries that have been written since the last call.
    pub(super) fn attach(&mut self, node: &mut Node) -> Result<()> {
        let waiting = self.attached..self.subplans.len();
        self.attached = waiting.end;
        let own_conditions = std::mem::take(&mut self.index_conditions);
        for position in waiting {
            let Some(&subquery) = self.subplans.get(position) else { break };
            let subplan = Some(format!("SubPlan {}", position + 1));
            node.children.push(Node { subplan, ..self.query(&subquery.query)?.0 });
        }
        self.index_conditions = own_conditions;
        Ok(())
    }

    fn written(&self, expr: &Expr) -> String {
        expression(expr, &|part| match &part.kind {
            ExprKind::Column(id) => self.labels.get(id).cloned(),
            ExprKind::Subquery(subquery) => self.reference(subquery),
            _ => None,
        })
    }

    pub(super) fn reference(&self, subquery: &Subquery) -> Option<String> {
        // The printer copies the operands that an expression uses several times.
        let original = self.subplans.iter().position(|it| std::ptr::eq(*it, subquery));
        let number = original.or_else(|| self.subplans.iter().position(|it| *it == subquery))? + 1;
        Some(match &subquery.kind {
            SubqueryKind::Scalar => format!("(SubPlan {number})"),
            SubqueryKind::Exists => format!("EXISTS(SubPlan {number})"),
            SubqueryKind::Array => format!("ARRAY(SubPlan {number})"),
            SubqueryKind::Quantified { is_all, test, .. } => {
                format!("({} {})", if *is_all { "ALL" } else { "ANY" }, self.written(test))
            }
        })
    }
}
