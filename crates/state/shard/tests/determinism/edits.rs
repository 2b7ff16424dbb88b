//! Random edits, and the schemas under which they run.

use std::sync::Arc;
use std::time::Duration;

use breccia_schema::{Column, ColumnId, Function, Key, Modifier, Program, Schema, Type};
use breccia_shard::edits::{Assignment, Programs};
use breccia_shard::rules::TableRules;
use breccia_shard::schema_rules::SchemaRule;
use breccia_types::edit::{Action, Edit, IfAbsent, IfPresent, Report};
use breccia_types::kv::Expiry;
use breccia_types::table::{RowKind, TableRef};
use breccia_types::transaction::Step;
use breccia_types::{Command, Partition, TableId};
use proptest::prelude::*;
use proptest::sample::select;

use super::{COUNTS, PLAIN, name};

const TYPED: TableRef = TableRef::new(TableId::new(40), RowKind::Plain);

/// Returns rules whose schema has the revision 1 or 2. Other rules make the table untyped.
pub(super) fn rules(revision: u64) -> Command {
    let columns = vec![Column::new(ColumnId(1), "n", Type::INT2, Modifier::NONE)];
    let schema = Schema::new(columns, Vec::new(), Key::Opaque).expect("is valid");
    let schema = Arc::new(Schema { revision: 1 + revision % 2, ..schema });
    let partition = Partition::WholeKey;
    let rule = SchemaRule { name: "t".into(), partition, is_versioned: false, renames: 0, schema };
    let typed = [(TYPED.id, revision)].into();
    let schemas = [(TYPED.id, rule)].into();
    TableRules { revision, typed, schemas, ..TableRules::default() }.command()
}

/// Updates double a number, which overflows the second time.
pub(super) fn step() -> impl Strategy<Value = Step> {
    let tables = select(vec![TYPED, TYPED, TYPED, TYPED, PLAIN, COUNTS]);
    let kinds =
        select(vec![IfPresent::Update, IfPresent::Update, IfPresent::Fail, IfPresent::Delete]);
    let expiries = select(vec![Expiry::Never, Expiry::After(Duration::from_secs(45))]);
    (tables, name(), kinds, expiries, 1..3_u64).prop_map(|(table, key, kind, expiry, revision)| {
        let mut action =
            Action { if_present: IfPresent::Delete, report: Report::Row, ..Action::default() };
        if table == TYPED {
            let function = Function::named("+", &[Type::INT2; 2]).expect("is listed");
            let program = Program::Call { function, arguments: vec![Program::Column(0); 2] };
            let assignments = vec![Assignment { column: 0, program }];
            action.programs = Programs { filter: None, assignments }.encode();
            action.revision = Some(revision);
            action.if_absent = IfAbsent::Insert;
            action.if_present = kind;
            action.expiry = expiry;
        }
        Step::Edit(Edit { row: r#"{"n":9000}"#.into(), ..Edit::new(table, key, Arc::new(action)) })
    })
}
