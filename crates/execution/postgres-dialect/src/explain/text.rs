//! Writes a plan as indented lines, in PostgreSQL's layout.

use breccia_postgres_values::quote_identifier;

use super::{Actual, Detail, Explanation, Node, Options};

const ARROW: &str = "->  ";

pub(super) fn lines(explanation: &Explanation, options: Options) -> Vec<String> {
    let mut lines = Vec::new();
    let mut pending = vec![(&explanation.plan, 0, "")];
    while let Some((node, mut indent, arrow)) = pending.pop() {
        if let Some(name) = &node.subplan {
            lines.push(format!("{:indent$}{name}", ""));
            indent += 2;
        }
        lines.push(format!("{:indent$}{arrow}{}{}", "", title(node), figures(node, options)));
        indent += arrow.len() + 2;
        for (name, detail) in &node.details {
            let value = match detail {
                Detail::Text(text) => text.clone(),
                Detail::List(items) => items.join(", "),
                Detail::Number(number) => number.to_string(),
            };
            lines.push(format!("{:indent$}{name}: {value}", ""));
        }
        pending.extend(node.children.iter().rev().map(|child| (child, indent, ARROW)));
    }
    lines.push(format!("Executor: {}", explanation.executor.name()));
    lines.extend(explanation.milliseconds(options).map(|it| format!("Execution Time: {it:.3} ms")));
    lines
}

fn title(node: &Node) -> String {
    let mut title = match node.join_type.filter(|name| *name != "Inner") {
        Some(name) => format!("{} {name} Join", node.kind.trim_end_matches(" Join")),
        None => node.operation.unwrap_or(node.kind).to_owned(),
    };
    if let Some(index) = &node.index {
        title += &format!(" using {}", quote_identifier(index));
    }
    if let Some(target) = &node.target {
        title += &format!(" on {}", quote_identifier(&target.name));
        if target.visible_name() != target.name {
            title += &format!(" {}", quote_identifier(target.visible_name()));
        }
    }
    title
}

fn figures(node: &Node, options: Options) -> String {
    let mut figures = Vec::new();
    match node.actual {
        Some(Actual { loops: 0, .. }) => return "  (never executed)".to_owned(),
        Some(actual) => {
            figures.push(format!("actual rows={} loops={}", actual.rows_per_loop(), actual.loops));
            figures.extend(actual.rows_read.map(|rows| format!("read={rows}")));
        }
        None => {
            let rows = node.estimated_rows.filter(|_| options.has_estimates);
            figures.extend(rows.map(|rows| format!("rows={rows}")));
        }
    }
    figures.extend(node.shards.map(|shards| format!("shards={shards}")));
    if figures.is_empty() { String::new() } else { format!("  ({})", figures.join(" ")) }
}
