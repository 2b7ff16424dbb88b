//! Serves the OpenAPI document: `openapi.json`, the protobuf messages that it names, and the public
//! methods of the program's services.

mod messages;
mod operations;
mod schemas;

use std::collections::BTreeSet;

use axum::Json;
use breccia_toolkit::Calls;
use breccia_types::RequestError;
use prost_reflect::MethodDescriptor;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use self::schemas::{Schemas, comment, described};
use super::extract::{Params, invalid};
use super::problem::Problem;
use crate::http::app::{App, blocking};

#[derive(Debug, Deserialize)]
pub(super) struct DocumentParams {
    service: Option<String>,
}

/// Returns the document. Like gRPC reflection, it is available to every user who is signed in.
pub(super) async fn document(
    app: App,
    Params(params): Params<DocumentParams>,
) -> Result<Json<Value>, Problem> {
    let methods = public_methods(&app.services, params.service.as_deref())?;
    let mut document = blocking(openapi_document).await??;
    if methods.is_empty() {
        return Ok(Json(document));
    }
    merge(&mut document, options_of_services());
    if let Some(service) = params.service {
        document = without_routes(&document, &service);
    }
    merge(&mut document, describe(&app.services, &methods));
    Ok(Json(document))
}

/// Returns the OpenAPI document of a program without services.
///
/// # Errors
/// An internal error if `openapi.json` is malformed or names an unknown message.
pub fn openapi_document() -> Result<Value, RequestError> {
    let text = include_str!("../../../openapi.json");
    let mut document = serde_json::from_str(text).map_err(RequestError::internal)?;
    messages::expand(&mut document)?;
    Ok(document)
}

/// The methods that clients can call with JSON, of all services or of the `only` one.
fn public_methods(
    services: &Calls,
    only: Option<&str>,
) -> Result<Vec<MethodDescriptor>, RequestError> {
    let public = services.methods().filter_map(|(of, method)| services.describe(of, method).ok());
    let service_of = |method: &MethodDescriptor| method.parent_service().full_name().to_owned();
    let (chosen, others): (Vec<_>, Vec<_>) =
        public.partition(|method| only.is_none_or(|only| service_of(method) == only));
    match only {
        Some(only) if chosen.is_empty() => {
            let names = Vec::from_iter(others.iter().map(service_of).collect::<BTreeSet<_>>());
            Err(invalid("service", format!("{only:?} is not among the services {names:?}")))
        }
        _ => Ok(chosen),
    }
}

/// The additions to Breccia's own routes and schemas that matter only in a program with services.
fn options_of_services() -> Value {
    json!({
        "paths": { "/openapi.json": { "get": { "parameters": [{
            "name": "service",
            "in": "query",
            "description": "Describe only the service with this full name.",
            "schema": { "type": "string" },
        }] } } },
        "components": { "schemas": { "Problem": { "properties": { "grpc": {
            "type": "string",
            "description": "The gRPC status with which a service refused the call, such as NotFound.",
        } } } } },
    })
}

/// Keeps only the parts of the document that the methods of a service refer to.
fn without_routes(document: &Value, service: &str) -> Value {
    let components = |kind: &str, names: &[&str]| -> Value {
        let find = |name| document.pointer(&format!("/components/{kind}/{name}")).cloned();
        names.iter().map(|name| (*name, find(name))).collect()
    };
    let mut schemas = components("schemas", &["Problem"]);
    // Only the problem of an import has a summary.
    if let Some(Value::Object(properties)) = schemas.pointer_mut("/Problem/properties") {
        properties.remove("summary");
    }
    json!({
        "openapi": document.get("openapi"),
        "info": { "title": service, "version": document.pointer("/info/version") },
        "servers": document.get("servers"),
        "security": document.get("security"),
        "components": {
            "parameters": components("parameters", &["TimeoutMs", "IdempotencyKey", "Consistency"]),
            "responses": components("responses", &["Problem", "Unauthenticated", "Forbidden"]),
            "schemas": schemas,
            "securitySchemes": document.pointer("/components/securitySchemes"),
        },
    })
}

/// The tags, paths and components of these methods.
fn describe(services: &Calls, methods: &[MethodDescriptor]) -> Value {
    let mut schemas = Schemas::of_requests(methods.iter().map(MethodDescriptor::input));
    let (mut tags, mut paths) = (Vec::new(), Map::new());
    for method in methods {
        let service = method.parent_service();
        let about = comment(&service.parent_file(), service.path());
        tags.push(described(json!({ "name": service.full_name() }), &[&about]));
        let path = format!("/{}/{}", service.full_name(), method.name());
        paths.insert(path, operations::of(services, method, &mut schemas));
    }
    tags.dedup();
    json!({
        "tags": tags,
        "paths": paths,
        "components": {
            "schemas": schemas.finish(),
            "securitySchemes": { "accessToken": operations::token_scheme() },
        },
    })
}

/// Adds the members of objects and the elements of arrays, at any depth.
fn merge(into: &mut Value, more: Value) {
    match (into, more) {
        (Value::Object(members), Value::Object(more)) => {
            for (name, value) in more {
                merge(members.entry(name).or_insert(Value::Null), value);
            }
        }
        (Value::Array(elements), Value::Array(more)) => elements.extend(more),
        (into, more) => *into = more,
    }
}
