//! The operations that list and cancel passes: non-atomic statements and schema changes.

use breccia_api::v1;

use crate::client::Client;
use crate::error::Error;
use crate::request::{Caller, Operation, Request};
use crate::retry::Repetition;

pub use breccia_api::v1::TablePass;

/// Lists the running and the recent passes.
#[derive(Debug, Clone)]
pub struct ListPasses(v1::ListPassesRequest);

/// Asks a pass to stop.
#[derive(Debug, Clone)]
pub struct CancelPass(v1::CancelPassRequest);

impl Client {
    /// Lists the running and the recent non-atomic statements and schema changes.
    pub fn passes(&self) -> Request<ListPasses> {
        self.request(ListPasses(v1::ListPassesRequest {}))
    }

    /// Asks a pass to stop, and waits a few seconds for its end. Rows that it has changed stay
    /// changed. A schema change that is already rewriting rows continues.
    pub fn cancel_pass(&self, id: u64) -> Request<CancelPass> {
        self.request(CancelPass(v1::CancelPassRequest { id }))
    }
}

impl Operation for ListPasses {
    type Answer = Vec<TablePass>;

    async fn run(self, caller: Caller) -> Result<Vec<TablePass>, Error> {
        let response = caller.ask(Repetition::Harmless, self.0, |node, request| async move {
            node.sql().list_passes(request).await
        });
        Ok(response.await?.passes)
    }
}

impl Operation for CancelPass {
    type Answer = TablePass;

    async fn run(self, caller: Caller) -> Result<TablePass, Error> {
        let idempotent = Repetition::Recognised { request_id: None };
        let response = caller.ask(idempotent, self.0, |node, request| async move {
            node.sql().cancel_pass(request).await
        });
        response.await
    }
}
