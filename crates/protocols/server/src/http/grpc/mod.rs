//! gRPC: package `breccia.v1`, server reflection, and the standard health service.

/// Implements the methods of a service, each by calling the free function of the same name. With an
/// `async fn` in a trait, the compiler would prove separately for each method that its future is
/// `Send`, by examining every type in a node. That takes most of a minute.
///
/// Each method names the permission that the caller must have on at least one table, unless being
/// signed in is enough. The node then checks the specific operation.
macro_rules! methods {
    ($($name:ident [$($right:ident)?]: $request:ty => $reply:ty),* $(,)?) => {$(
        fn $name<'a, 'b>(
            &'a self,
            request: tonic::Request<$request>,
        ) -> super::ResponseFuture<'b, $reply>
        where
            'a: 'b,
            Self: 'b,
        {
            fn start(
                app: &App,
                request: tonic::Request<$request>,
            ) -> super::ResponseFuture<'static, $reply> {
                let rights: &[breccia_types::Right] = &[$(breccia_types::Right::$right)?];
                let head = (request.extensions(), request.metadata());
                let app = super::admit(app, head, rights.first().copied());
                Box::pin(async move { super::answer($name(app?, request).await) })
            }
            start(self, request)
        }
    )*};
}

mod access;
mod admin;
mod backups;
mod changes;
#[cfg(feature = "functions")]
mod functions;
mod health;
mod import;
mod key_value;
mod multiplex;
mod reflection;
mod replacement;
mod service_admin;
mod services;
#[cfg(feature = "sql")]
mod sql;
#[cfg(feature = "sql")]
mod sql_messages;
#[cfg(feature = "sql")]
mod statements;
mod statistics;
mod tables;
mod wire;

use std::collections::HashSet;

use axum::Router;
use axum::http::{Extensions, HeaderMap, header};
use breccia_api::{ACTOR_METADATA, CODE_METADATA, FILE_DESCRIPTOR_SET};
use breccia_toolkit::Calls;
use breccia_types::limits::HTTP_BODY_BYTES_MAX;
use breccia_types::{Actor, RequestError, Right};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use prost::Message;
use prost_types::{FileDescriptorSet, MethodDescriptorProto};
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::service::Routes;
use tonic::{Response, Status};
use tonic_health::pb::FILE_DESCRIPTOR_SET as HEALTH_DESCRIPTOR_SET;
use tonic_health::pb::health_server::HealthServer;

pub(crate) use self::services::answer as answer_service;
use super::admission::Overload;
use super::app::App;
use super::consistency;
use crate::status::{BUSY, BUSY_CODE, actor_name, codes_of};

/// The future that a method returns.
type ResponseFuture<'a, T> = BoxFuture<'a, Result<Response<T>, Status>>;

/// The response messages of a streaming method.
type Messages<T> = BoxStream<'static, Result<T, Status>>;

/// The reason why a call is rejected.
enum CallRejection {
    Request(RequestError),
    Busy(Overload),
}

impl From<RequestError> for CallRejection {
    fn from(error: RequestError) -> Self {
        Self::Request(error)
    }
}

const CONTENT_TYPE: &str = "application/grpc";

/// The maximum length of an error message. The message travels in a trailer, where percent-encoding
/// can triple its length, and common clients accept only 8 KiB of trailers.
const MESSAGE_BYTES_MAX: usize = 2 << 10;

/// The routes of every gRPC service.
pub(crate) fn router(app: &App) -> Router {
    let mut routes = Routes::builder();
    macro_rules! serve {
        ($($module:ident::$server:ident),+ $(,)?) => {$(
            routes.add_service(
                breccia_api::v1::$module::$server::new(app.clone())
                    .max_decoding_message_size(HTTP_BODY_BYTES_MAX)
                    .max_encoding_message_size(HTTP_BODY_BYTES_MAX),
            );
        )+};
    }
    serve! {
        key_value_server::KeyValueServer,
        tables_server::TablesServer, inferred_columns_server::InferredColumnsServer,
        import_server::ImportServer,
        changes_server::ChangesServer,
        replacement_server::ReplacementServer,
        access_server::AccessServer,
        admin_server::AdminServer, inventory_server::InventoryServer,
        operations_server::OperationsServer,
        maintenance_server::MaintenanceServer, leadership_server::LeadershipServer,
        splits_server::SplitsServer,
        statistics_server::StatisticsServer,
        backups_server::BackupsServer, backup_control_server::BackupControlServer,
        service_admin_server::ServiceAdminServer, service_calls_server::ServiceCallsServer,
    }
    #[cfg(feature = "functions")]
    serve! { functions_server::FunctionsServer }
    routes.add_service(HealthServer::new(app.clone()));
    let generated = routes.routes().into_axum_router().reset_fallback();
    #[cfg(feature = "sql")]
    let generated = generated.merge(sql::router(app));
    generated.merge(multiplex::router(app)).merge(reflection::router(app))
}

/// Lists every method as `package.Service/Method`.
pub(crate) fn method_names(services: &Calls) -> HashSet<String> {
    use tonic_reflection::pb::{v1, v1alpha};
    let own = [
        FILE_DESCRIPTOR_SET,
        HEALTH_DESCRIPTOR_SET,
        v1::FILE_DESCRIPTOR_SET,
        v1alpha::FILE_DESCRIPTOR_SET,
    ];
    let mut names: HashSet<_> =
        services.methods().map(|(service, method)| format!("{service}/{method}")).collect();
    for file in own.into_iter().flat_map(FileDescriptorSet::decode).flat_map(|set| set.file) {
        for service in &file.service {
            let name = |method: &MethodDescriptorProto| {
                format!("{}.{}/{}", file.package(), service.name(), method.name())
            };
            names.extend(service.method.iter().map(name));
        }
    }
    names
}

/// Whether a request has the gRPC content type.
pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    headers
        .get(header::CONTENT_TYPE)
        .is_some_and(|value| value.as_bytes().starts_with(CONTENT_TYPE.as_bytes()))
}

/// Converts an error to a status, with the error's code and actor as metadata.
pub(crate) fn status_of(error: &RequestError) -> Status {
    let metadata = metadata(error.code(), error.actor());
    Status::with_metadata(codes_of(error).grpc, shortened(error.to_string()), metadata)
}

/// Returns the `busy` status for a request that the node has no capacity for.
pub(crate) fn busy(overload: Overload) -> Status {
    let metadata = metadata(BUSY_CODE, Actor::Retry);
    Status::with_metadata(BUSY.grpc, overload.to_string(), metadata)
}

/// Shortens a message to fit into a trailer. The middle is dropped, because the end says what to
/// do.
fn shortened(mut message: String) -> String {
    const GAP: &str = " [...] ";
    if message.len() > MESSAGE_BYTES_MAX {
        let kept = (MESSAGE_BYTES_MAX - GAP.len()) / 2;
        let from = message.floor_char_boundary(kept);
        let to = message.ceil_char_boundary(message.len() - kept);
        message.replace_range(from..to, GAP);
    }
    message
}

fn metadata(code: &'static str, actor: Actor) -> MetadataMap {
    let mut metadata = MetadataMap::new();
    metadata.insert(CODE_METADATA, AsciiMetadataValue::from_static(code));
    metadata.insert(ACTOR_METADATA, AsciiMetadataValue::from_static(actor_name(actor)));
    metadata
}

/// Checks the caller's permission, and returns an app that acts as the caller. Methods that require
/// the `read` permission use the consistency that the metadata requests.
fn admit(
    app: &App,
    (extensions, metadata): (&Extensions, &MetadataMap),
    right: Option<Right>,
) -> Result<App, Status> {
    let app = app.of(extensions);
    let asked = metadata.get(consistency::HEADER).filter(|_| right == Some(Right::Read));
    let checked = right.map_or(Ok(()), |right| app.node.access().check_right(right));
    let reading = checked.and_then(|()| app.reading(asked.map(|value| value.as_bytes())));
    reading.map_err(|error| status_of(&error))
}

/// Converts a handler's result to tonic's types.
fn answer<T>(
    result: Result<impl Into<Response<T>>, impl Into<CallRejection>>,
) -> Result<Response<T>, Status> {
    result.map(Into::into).map_err(|refusal| match refusal.into() {
        CallRejection::Request(error) => status_of(&error),
        CallRejection::Busy(overload) => busy(overload),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_error_keeps_both_ends_and_fits_into_the_trailers() {
        for filler in ["x", "é", "€", "😀"] {
            let reason = format!("start {} end", filler.repeat(20_000));
            let status = status_of(&RequestError::InvalidArgument { argument: "value", reason });
            let message = status.message();
            assert!(message.contains("start ") && message.contains(" end"), "{message}");
            let mut trailers = HeaderMap::new();
            status.add_header(&mut trailers).expect("trailers");
            assert!(trailers["grpc-message"].len() < 7 << 10, "{filler}");
        }
        let longest = "x".repeat(MESSAGE_BYTES_MAX);
        assert_eq!(shortened(longest.clone()), longest);
    }
}
