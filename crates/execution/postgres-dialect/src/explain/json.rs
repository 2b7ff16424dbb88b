//! Writes a plan as JSON, in PostgreSQL's shape.

use serde_json::{Map, Value};

use super::{Detail, Explanation, Node, Options};

#[derive(Default)]
struct Object(Map<String, Value>);

impl Object {
    fn add(&mut self, name: &str, value: Option<impl Into<Value>>) {
        self.0.extend(value.map(|value| (name.to_owned(), value.into())));
    }
}

pub(super) fn document(explanation: &Explanation, options: Options) -> String {
    let mut top = Object::default();
    top.add("Plan", Some(step(&explanation.plan, options)));
    top.add("Executor", Some(explanation.executor.name()));
    top.add("Execution Time", explanation.milliseconds(options));
    format!("{:#}", Value::Array(vec![top.0.into()]))
}

fn step(node: &Node, options: Options) -> Value {
    let mut object = Object::default();
    object.add("Node Type", Some(node.kind));
    object.add("Operation", node.operation);
    object.add("Join Type", node.join_type);
    object.add("Subplan Name", node.subplan.as_deref());
    object.add("Index Name", node.index.as_deref());
    if let Some(target) = &node.target {
        object.add(target.field, Some(target.name.as_str()));
        object.add("Alias", Some(target.visible_name()));
    }
    object.add("Plan Rows", node.estimated_rows.filter(|_| options.has_estimates));
    if let Some(actual) = node.actual {
        object.add("Actual Rows", Some(actual.rows_per_loop()));
        object.add("Actual Loops", Some(actual.loops));
        object.add("Rows Read", actual.rows_read);
    }
    object.add("Shards", node.shards);
    for (name, detail) in &node.details {
        match detail {
            Detail::Text(text) => object.add(name, Some(text.as_str())),
            Detail::List(items) => object.add(name, Some(items.clone())),
            Detail::Number(number) => object.add(name, Some(*number)),
        }
    }
    let children = Vec::from_iter(node.children.iter().map(|child| step(child, options)));
    object.add("Plans", Some(children).filter(|children| !children.is_empty()));
    object.0.into()
}
