//! Publishes the staged copy of a restore.

use breccia_client::{Code, TableId};
use breccia_command::client::Server;
use breccia_command::exit::Failure;

use super::plan::{Plan, Preparation};

/// Publishes the copy. A table that was created during the restore is replaced only if the
/// plan discards writes, and the plan then says so.
pub(super) async fn publish(
    server: &Server,
    plan: &mut Plan,
    staged: TableId,
    may_replace: bool,
) -> Result<(), Failure> {
    let name = &plan.name;
    let mut request = server.publish_table(name).allow_empty().staged(staged);
    if !may_replace {
        request = request.if_absent();
    }
    if plan.discards_writes {
        request = request.discard_writes();
    }
    let switched = request.await.map_err(|error| match error.code() {
        Some(Code::TableExists) => Failure::fix(format!(
            "another client created table {name} during the restore, and --replace was not given; \
             to keep that table, run `breccia table drop {name}:next`"
        )),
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
