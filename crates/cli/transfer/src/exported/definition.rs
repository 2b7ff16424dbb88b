//! The definition of a table, which an export carries beside its rows.

use breccia_client::{Table, TableOptions};
use breccia_command::client::Server;
use breccia_command::exit::Failure;
use breccia_types::Partition;
use breccia_types::export::{FORMAT, is_definition};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::index::definitions::{self, IndexDefinition};
use crate::table::is_inferred;

/// The last line of an NDJSON export that begins with a definition.
pub const END: &str = r#"{"breccia_export":"end"}"#;

/// Whether a line is [`END`], with any spacing.
pub fn is_end(line: &[u8]) -> bool {
    is_definition(line)
        && line.iter().copied().filter(|it| !it.is_ascii_whitespace()).eq(END.bytes())
}

/// Everything that an import needs to create a copy of a table.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Definition {
    /// The version of this structure. It is the first member, and so identifies a line.
    breccia_export: u32,
    /// The options and columns.
    pub options: TableOptions,
    /// The names of the columns whose types an import chose.
    pub inferred: Vec<String>,
    /// The indexes.
    pub indexes: Vec<IndexDefinition>,
    /// The schema of a typed table and the counters of its identities, which only nodes interpret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub typed: Option<Value>,
}

impl Definition {
    /// Describes a table. `recorded` has the names of its inferred columns, if it records them.
    pub fn new(
        options: &TableOptions,
        recorded: Option<&[String]>,
        indexes: Vec<IndexDefinition>,
        typed: Option<Value>,
    ) -> Self {
        let columns = options.columns.iter().filter(|_| typed.is_none());
        let inferred = columns.filter(|column| is_inferred(options, recorded, column));
        let inferred = inferred.map(|column| column.name.clone()).collect();
        let partition = match options.partition {
            // No table can be created with these rules, so they are described as in gRPC.
            Partition::Slot(_) => Partition::HashTag,
            Partition::SECOND_COMPONENT => Partition::Before(0),
            other => other,
        };
        let options = TableOptions { partition, ..options.clone() };
        Self { breccia_export: FORMAT, options, inferred, indexes, typed }
    }

    /// Reads the definition of a table from its cluster.
    pub async fn of(server: &Server, table: &Table, is_typed: bool) -> Result<Self, Failure> {
        let table = table.description();
        let inferred = server.ask(server.inferred_columns(&table.name)).await?;
        let indexes = definitions::of(server, &table.name).await?;
        let mut typed = None;
        if is_typed {
            let json = server.ask(server.export_schema(&table.name)).await?.schema;
            let exported: Value =
                serde_json::from_str(&json).map_err(|error| unreadable(&error))?;
            let object = exported.pointer("/schema/object").filter(|it| !it.is_null());
            if object.is_some_and(|object| object.get("materialized_view").is_none()) {
                return Err(Failure::fix(format!(
                    "{} is a SQL object, not a table; export it with pg_dump, or its rows with \
                     `breccia sql`",
                    table.name
                )));
            }
            typed = Some(exported);
        }
        let recorded = inferred.recorded.then_some(inferred.names.as_slice());
        Ok(Self::new(&table.options, recorded, indexes.iter().map(Into::into).collect(), typed))
    }

    /// Parses the JSON of a definition.
    pub fn read(json: &[u8]) -> Result<Self, Failure> {
        let definition: Self = serde_json::from_slice(json).map_err(|error| unreadable(&error))?;
        if definition.breccia_export != FORMAT {
            return Err(unreadable(&format!("its format is {}", definition.breccia_export)));
        }
        Ok(definition)
    }

    /// Whether two definitions differ at most in their indexes and the counters of identities.
    pub fn agrees_with(&self, other: &Self) -> bool {
        let schemas = [self, other].map(|it| it.typed.as_ref().map(|typed| typed.get("schema")));
        self.options == other.options && schemas.first() == schemas.last()
    }
}

fn unreadable(cause: &dyn std::fmt::Display) -> Failure {
    Failure::fix(format!(
        "cannot read the definition of the exported table ({cause}): use the release that wrote \
         the export, or export the table with --rows-only"
    ))
}
