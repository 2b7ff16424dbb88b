//! The steps of replacing a table, which `table`, `import` and `backup restore` share.

mod guards;
mod load;
mod publish;

use breccia_client::{Code, Switched, Table, TableOptions};
use breccia_command::client::{Server, set};
use breccia_command::exit::Failure;
use serde_json::{Value, json};

pub use self::guards::{Guards, RowCounts};
pub use self::load::{StagedLoad, import_name};
pub use self::publish::{PublishArgs, Published};

/// Creates the staged copy of a table. Without options, it has those of the live table.
pub async fn stage(
    server: &Server,
    name: &str,
    options: Option<&TableOptions>,
    discard: bool,
) -> Result<Table, Failure> {
    let request = set(server.stage_table(name), options, |it, options| it.options(options));
    server.ask(if discard { request.discard() } else { request }).await
}

/// Drops the staged copy of a load that has failed. Returns `false` if another command has already
/// removed the copy, or has put its own in its place.
pub async fn abandon(server: &Server, staged: &Table) -> bool {
    let staged = staged.description();
    let dropping = async {
        match server.table(&staged.name).await?.description().id == staged.id {
            true => server.drop_table(&staged.name).await.map(|()| true),
            false => Ok(false),
        }
    };
    dropping.await.unwrap_or_else(|error| {
        let remains = error.code() != Some(Code::UnknownTable);
        if remains {
            eprintln!("the incomplete copy {} remains; the next load needs --discard", staged.name);
        }
        remains
    })
}

/// A publish or a rollback as a JSON document.
pub fn switch_document(switched: &Switched) -> Value {
    json!({
        "table": switched.table.name,
        "id": switched.table.id.get(),
        "pause_ms": switched.pause.as_millis(),
        "previous_kept_until_micros": switched.kept_until.map(|until| until.as_micros()),
    })
}
