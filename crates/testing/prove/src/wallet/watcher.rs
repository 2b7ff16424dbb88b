//! A client that watches one account, and checks that its state never goes back.

use std::sync::Arc;
use std::time::Duration;

use breccia_client::Error;
use futures::TryStreamExt;
use tokio::time::sleep;

use super::Shared;
use super::proto::Id;

const REOPEN_PAUSE: Duration = Duration::from_millis(100);

/// Watches an account forever. The watch is reopened only if it fails, so one that misses a change
/// keeps its outdated state for the audit to find.
pub(super) async fn watch(shared: Arc<Shared>, account: String) {
    loop {
        match follow(&shared, &account).await {
            Ok(()) => shared
                .unexpected
                .lock()
                .push(format!("the watch of {account} ended without an error")),
            Err(Error::Status(status)) if status.code() == tonic::Code::NotFound => {
                shared.unexpected.lock().push(format!("the watch of {account}: {status}"));
            }
            Err(_) => {}
        }
        sleep(REOPEN_PAUSE).await;
    }
}

async fn follow(shared: &Shared, account: &str) -> Result<(), Error> {
    let mut states = shared.client.watch(Id { account: account.to_owned() }).await?;
    while let Some(state) = states.try_next().await? {
        let previous = shared.watched.lock().insert(account.to_owned(), state);
        if previous.is_some_and(|previous| previous != state && previous.entries >= state.entries) {
            let problem =
                format!("the watch of {account} went from {previous:?} back to {state:?}");
            shared.unexpected.lock().push(problem);
        }
    }
    Ok(())
}
