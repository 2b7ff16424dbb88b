//! Publishes the staged copy of a restore.

use breccia_client::{Code, TableId};
use breccia_command::client::Server;
use breccia_command::exit::Failure;
use breccia_transfer::replace::StagedLoad;
use breccia_transfer::table::existing;

use super::plan::{Plan, Preparation};

/// Publishes the copy. A table that was created during the restore is replaced only with
/// `may_replace`, and the plan then says so.
pub(super) async fn publish(
    server: &Server,
    plan: &mut Plan,
    staged: TableId,
    load: &StagedLoad,
    may_replace: bool,
) -> Result<(), Failure> {
    let name = &plan.name;
    let appeared = || {
        Failure::fix(format!(
            "another client created table {name} during the restore, and --replace was not given; \
             to keep that table, run `breccia table drop {name}:next`"
        ))
    };
    let mut request = server.publish_table(name).allow_empty().staged(staged);
    if !may_replace {
        if load.is_recorded() {
            request = request.if_absent();
        } else if existing(server, name).await?.is_some() {
            return Err(appeared());
        }
    }
    let switched = request.await.map_err(|error| match error.code() {
        Some(Code::TableExists) => appeared(),
        _ => server.failed(error),
    })?;
    if plan.preparation == Preparation::Create && switched.kept_until.is_some() {
        plan.preparation = Preparation::Recreate;
        plan.notes.push(
            "replaced a table that was created during the restore; for one day, `breccia table \
             rollback` brings it back",
        );
    }
    Ok(())
}
