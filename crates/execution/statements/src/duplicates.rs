//! Adds PostgreSQL's detail, which ORMs parse, to the violation of a unique constraint.
//!
//! The shard that finds a duplicate has only the other row, and does not know who may read it.

use std::time::Duration;

use breccia_node::Node;
use breccia_postgres_values::{Context, Value, quote_identifier, text};
use breccia_schema::{KeySource, Schema, Unique};
use breccia_shard::edits::{Editor, Effect};
use breccia_shard::typed::RowCodec;
use breccia_types::edit::{Edit, IfPresent};
use breccia_types::{Right, Table, Violation};
use tokio::time::timeout;

/// How long an error waits for the row from which an update has computed its value.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the detail for a rejected row.
pub(crate) fn describe_row(
    node: &Node,
    table: &Table,
    codec: &RowCodec,
    violation: &Violation,
    row: &[u8],
) -> Option<String> {
    let schema = codec.schema();
    let unique = visible_constraint(node, table, schema, violation)?;
    let row = codec.clone().decode(violation.key.as_bytes(), row).ok()?;
    let context = Context::default();
    let keys = unique.keys(schema, &mut schema.reader(&row), &mut 0).ok()??;
    let mut names = Vec::new();
    let mut values = Vec::new();
    for (key, (value, ty)) in unique.to_form().keys.iter().zip(keys) {
        names.push(match &key.source {
            KeySource::Column(id) => {
                quote_identifier(&schema.column_with_id(*id)?.name).to_string()
            }
            KeySource::Expression(formula) => formula.sql.clone(),
        });
        values.push(match value {
            Value::Null => "null".to_owned(),
            value => text::to_string(&value, ty, &context).ok()?,
        });
    }
    Some(format!("Key ({})=({}) already exists.", names.join(", "), values.join(", ")))
}

/// Returns the detail for a rejected statement. An update is evaluated again on the current row.
pub(crate) async fn describe_edits(
    node: &Node,
    table: &Table,
    violation: &Violation,
    edits: &[Edit],
) -> Option<String> {
    let edit = edits.iter().rfind(|edit| edit.key == violation.key)?;
    let schema = node
        .catalog()
        .schema_of(table.id)
        .filter(|it| edit.action.revision == Some(it.revision))?;
    visible_constraint(node, table, &schema, violation)?;
    let mut codec = RowCodec::new(schema);
    let mut row = edit.row.clone();
    if edit.action.if_present == IfPresent::Update
        && let Some(old) = timeout(READ_TIMEOUT, node.get(table, &edit.key)).await.ok()?.ok()?
    {
        let mut editor = Editor::new(&edit.action).ok()?;
        let effect = editor.edit(Some(&mut codec), edit, Some(&*old.value));
        let Ok(Effect::Put(new)) = effect else { return None };
        row = new;
    }
    describe_row(node, table, &codec, violation, &row)
}

/// Returns the violated unique constraint if the user may read the table, as PostgreSQL requires.
fn visible_constraint<'s>(
    node: &Node,
    table: &Table,
    schema: &'s Schema,
    violation: &Violation,
) -> Option<&'s Unique> {
    let name = violation.constraint.as_deref()?;
    let unique = schema.uniques.iter().find(|unique| unique.name == name)?;
    may_read(node, &table.name).then_some(unique)
}

/// Whether the user may read all rows of a table.
pub(crate) fn may_read(node: &Node, table: &str) -> bool {
    match node.access().signed_in() {
        // The node's own check would record a denial in the audit log.
        Some(user) => user.prefixes(Right::Read, table).contains(&""),
        None => node.access().check_right_on(Right::Read, table).is_ok(),
    }
}
