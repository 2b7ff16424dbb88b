//! Makes a window over grouping sets treat rows with equal sort keys as peers.
//!
//! DataFusion 56 replaces the default `RANGE` frame with `ROWS` if the sort column is unique before
//! the `GROUP BY`, although grouping sets repeat its values. It keeps a frame that is written out.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    Expr, GroupByExpr, Ident, NamedWindowDefinition, NamedWindowExpr, Query, Select, SetExpr,
    Statement, VisitMut, VisitorMut, WindowFrame, WindowSpec, WindowType,
};

use crate::walk::{visit_expressions_mut, walk};

/// Writes out the default frames in each `SELECT` that has grouping sets.
pub(crate) fn write_default_frames(statement: &mut Statement) {
    let _: ControlFlow<()> = walk(statement, &mut Frames);
}

struct Frames;

impl VisitorMut for Frames {
    type Break = ();

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        if has_grouping_sets(select) {
            write_frames(&mut select.projection, &select.named_window)?;
            write_frames(&mut select.qualify, &select.named_window)?;
        }
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        match query.body.as_ref() {
            SetExpr::Select(select) if has_grouping_sets(select) => {
                write_frames(&mut query.order_by, &select.named_window)
            }
            _ => ControlFlow::Continue(()),
        }
    }
}

fn has_grouping_sets(select: &Select) -> bool {
    let is_set =
        |key: &Expr| matches!(key, Expr::GroupingSets(_) | Expr::Rollup(_) | Expr::Cube(_));
    match &select.group_by {
        GroupByExpr::All(modifiers) => !modifiers.is_empty(),
        GroupByExpr::Expressions(keys, modifiers) => {
            !modifiers.is_empty() || keys.iter().any(is_set)
        }
    }
}

fn write_frames(clause: &mut impl VisitMut, named: &[NamedWindowDefinition]) -> ControlFlow<()> {
    visit_expressions_mut(clause, |expr| {
        if let Expr::Function(call) = expr
            && let Some(window) = &mut call.over
        {
            let mut spec = match window {
                WindowType::WindowSpec(spec) => spec.clone(),
                WindowType::NamedWindow(name) => based_on(name),
            };
            if is_sorted_without_frame(&spec, named) {
                spec.window_frame = Some(WindowFrame::default());
                *window = WindowType::WindowSpec(spec);
            }
        }
        ControlFlow::Continue(())
    })
}

fn based_on(name: &Ident) -> WindowSpec {
    WindowSpec {
        window_name: Some(name.clone()),
        partition_by: Vec::new(),
        order_by: Vec::new(),
        window_frame: None,
    }
}

fn is_sorted_without_frame(spec: &WindowSpec, named: &[NamedWindowDefinition]) -> bool {
    let mut spec = spec.clone();
    // A definition can refer only to earlier ones.
    for NamedWindowDefinition(name, definition) in named.iter().rev() {
        let is_base = |base: &Ident| base.value.eq_ignore_ascii_case(&name.value);
        let inherits = spec.window_frame.is_none() && spec.order_by.is_empty();
        if inherits && spec.window_name.as_ref().is_some_and(is_base) {
            spec = match definition {
                NamedWindowExpr::WindowSpec(base) => base.clone(),
                NamedWindowExpr::NamedWindow(base) => based_on(base),
            };
        }
    }
    spec.window_frame.is_none() && !spec.order_by.is_empty()
}
