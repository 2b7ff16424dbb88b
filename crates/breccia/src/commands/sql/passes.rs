//! Lists and cancels passes.

use anyhow::Result;
use breccia_api::v1::ListPassesResponse;
use breccia_command::client::Server;
use breccia_command::exit::Exit;
use breccia_command::output::{write_json, write_line};
use breccia_command::table_view::TableView;
use indicatif::HumanCount;

use super::SqlArgs;

/// Prints all passes, or the one that it has canceled.
pub(super) async fn run(server: &Server, args: &SqlArgs) -> Result<Exit> {
    let passes = match args.cancel {
        Some(id) => vec![server.ask(server.cancel_pass(id)).await?],
        None => server.ask(server.passes()).await?,
    };
    if args.server.json {
        return write_json(&ListPassesResponse { passes }).map(|()| Exit::Done);
    }
    let mut table =
        TableView::new(&["id", "table", "kind", "state", "shards", "read", "changed", "reason"]);
    for pass in passes {
        table.row([
            pass.id.to_string(),
            pass.table,
            pass.kind,
            pass.state,
            format!("{}/{}", pass.shards_done, pass.shards),
            HumanCount(pass.rows_read).to_string(),
            HumanCount(pass.rows_changed).to_string(),
            pass.reason.unwrap_or_default(),
        ]);
    }
    write_line(&table.to_string()).map(|()| Exit::Done)
}
