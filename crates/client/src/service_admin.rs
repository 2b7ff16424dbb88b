//! Managing the pending calls, the schema and the tables of services. The responses are the messages
//! of the gRPC services `ServiceAdmin` and `ServiceCalls`.

use breccia_api::v1;

use crate::client::Client;
use crate::request::Request;
use crate::service::{Asks, Call, Repeats, Sets};

pub use breccia_api::v1::{
    AcceptConflictResponse, CallFilter, CallHistoryRequest, CallHistoryResponse,
    ChangeCallsResponse, CheckReleaseResponse, DescribeCallsResponse, DescribedCall,
    DropServiceTableResponse, FailedShard, FinishedCall, ListCallsResponse, MethodFault,
    MethodFaultsResponse, ResumeEffectsResponse, RetryMethodResponse, SchemaConflict, StoredCall,
    TableOwnerResponse, WorkflowStep,
};

impl Client {
    /// Lists the pending calls that match a filter, earliest due first. The limit is 100 by default,
    /// and at most 1,000.
    pub fn list_calls(
        &self,
        filter: CallFilter,
        limit: Option<u32>,
    ) -> Request<Call<v1::ListCallsRequest, ListCallsResponse, Repeats>> {
        let request = v1::ListCallsRequest { filter: Some(filter), limit };
        Call::new(self, "/breccia.v1.ServiceAdmin/ListCalls", None, request)
    }

    /// Runs the matching dead letters and parked calls again, and ends the delay of matching calls
    /// that are waiting for a retry.
    pub fn retry_calls(
        &self,
        filter: CallFilter,
    ) -> Request<Call<v1::RetryCallsRequest, ChangeCallsResponse, Asks>> {
        let request = v1::RetryCallsRequest { filter: Some(filter) };
        Call::new(self, "/breccia.v1.ServiceAdmin/RetryCalls", None, request)
    }

    /// Removes the matching calls. With `refuse`, each of them sends its `or_else` call.
    pub fn drop_calls(
        &self,
        filter: CallFilter,
        refuse: bool,
    ) -> Request<Call<v1::DropCallsRequest, ChangeCallsResponse, Asks>> {
        let request = v1::DropCallsRequest { filter: Some(filter), refuse };
        Call::new(self, "/breccia.v1.ServiceAdmin/DropCalls", None, request)
    }

    /// Lists pending calls as [`Client::list_calls`] does, with their traces and workflows.
    pub fn describe_calls(
        &self,
        filter: CallFilter,
        limit: Option<u32>,
    ) -> Request<Call<v1::ListCallsRequest, DescribeCallsResponse, Repeats>> {
        let request = v1::ListCallsRequest { filter: Some(filter), limit };
        Call::new(self, "/breccia.v1.ServiceCalls/DescribeCalls", None, request)
    }

    /// Lists the matching sends, timers and effects that ended last, oldest first.
    pub fn call_history(
        &self,
        request: CallHistoryRequest,
    ) -> Request<Call<CallHistoryRequest, CallHistoryResponse, Repeats>> {
        Call::new(self, "/breccia.v1.ServiceCalls/GetCallHistory", None, request)
    }

    /// Retries calls as [`Client::retry_calls`] does. Both enable the filter's method if a crash
    /// has disabled it, and this request also reports that.
    pub fn retry_method(
        &self,
        filter: CallFilter,
    ) -> Request<Call<v1::RetryCallsRequest, RetryMethodResponse, Asks>> {
        let request = v1::RetryCallsRequest { filter: Some(filter) };
        Call::new(self, "/breccia.v1.ServiceCalls/RetryMethod", None, request)
    }

    /// Removes calls as [`Client::drop_calls`] does, including effects that are running. Their
    /// attempts are canceled, but the other system may still act.
    pub fn force_drop_calls(
        &self,
        filter: CallFilter,
        refuse: bool,
    ) -> Request<Call<v1::DropCallsRequest, ChangeCallsResponse, Asks>> {
        let request = v1::DropCallsRequest { filter: Some(filter), refuse };
        Call::new(self, "/breccia.v1.ServiceCalls/ForceDropCalls", None, request)
    }

    /// Lists the methods that are stuck or have crashed on any node.
    pub fn method_faults(
        &self,
    ) -> Request<Call<v1::MethodFaultsRequest, MethodFaultsResponse, Repeats>> {
        let request = v1::MethodFaultsRequest {};
        Call::new(self, "/breccia.v1.ServiceCalls/ListMethodFaults", None, request)
    }

    /// Lets a cluster that was restored from a backup run its effects.
    pub fn resume_effects(
        &self,
    ) -> Request<Call<v1::ResumeEffectsRequest, ResumeEffectsResponse, Sets>> {
        Call::new(self, "/breccia.v1.ServiceAdmin/ResumeEffects", None, v1::ResumeEffectsRequest {})
    }

    /// Returns the conflicts between a release and the stored schema. `release` is the JSON
    /// document that the release prints for `service describe`.
    pub fn check_release(
        &self,
        release: &str,
    ) -> Request<Call<v1::CheckReleaseRequest, CheckReleaseResponse, Repeats>> {
        let request = v1::CheckReleaseRequest { release: release.to_owned() };
        Call::new(self, "/breccia.v1.ServiceAdmin/CheckRelease", None, request)
    }

    /// Allows a release to start in spite of one conflict that [`Client::check_release`] reports.
    pub fn accept_conflict(
        &self,
        release: &str,
        conflict: &str,
    ) -> Request<Call<v1::AcceptConflictRequest, AcceptConflictResponse, Sets>> {
        let (release, conflict) = (release.to_owned(), conflict.to_owned());
        let request = v1::AcceptConflictRequest { release, conflict };
        Call::new(self, "/breccia.v1.ServiceAdmin/AcceptConflict", None, request)
    }

    /// Returns the service that owns a table, if any. Requires the permission `write`.
    pub fn table_owner(
        &self,
        table: &str,
    ) -> Request<Call<v1::TableOwnerRequest, TableOwnerResponse, Repeats>> {
        let request = v1::TableOwnerRequest { table: table.to_owned() };
        Call::new(self, "/breccia.v1.ServiceAdmin/GetTableOwner", None, request)
    }

    /// Drops a table that belongs to `service`, which [`Client::drop_table`] rejects. Calls that
    /// use the table fail until the nodes are restarted.
    pub fn drop_service_table(
        &self,
        service: &str,
        table: &str,
    ) -> Request<Call<v1::DropServiceTableRequest, DropServiceTableResponse, Asks>> {
        let (service, table) = (service.to_owned(), table.to_owned());
        let request = v1::DropServiceTableRequest { table, service };
        Call::new(self, "/breccia.v1.ServiceAdmin/DropServiceTable", None, request)
    }
}
