//! The gRPC service `ParameterizedSql`.

use breccia_api::v1;
use breccia_api::v1::parameterized_sql_server::ParameterizedSql;
use tonic::Request;

use super::{CallRejection, Messages, sql};
use crate::http::app::App;
use crate::http::deadline::Deadline;
use crate::http::parameters;

impl ParameterizedSql for App {
    type QueryStream = Messages<v1::QueryResponse>;

    methods! {
        query []: v1::ParameterizedQueryRequest => Messages<v1::QueryResponse>,
    }
}

async fn query(
    app: App,
    request: Request<v1::ParameterizedQueryRequest>,
) -> Result<Messages<v1::QueryResponse>, CallRejection> {
    let app = sql::admit(&app, request.metadata())?;
    let deadline = Deadline::of(request.extensions());
    let request = request.into_inner();
    let parameters = parameters::from_messages(request.parameters)?;
    Ok(sql::responses(&app, request.query.unwrap_or_default(), parameters, deadline).await)
}
