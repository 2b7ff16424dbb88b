//! Describes the methods of services as OpenAPI operations.

use breccia_toolkit::{Calls, Shape};
use prost_reflect::{FieldDescriptor, Kind, MethodDescriptor};
use serde_json::{Value, json};

use super::merge;
use super::schemas::{Schemas, comment, described, reference};
use crate::http::rest::{events, query};

/// The operations at the path of a method: `POST`, and for a watch also `GET`.
pub(super) fn of(services: &Calls, method: &MethodDescriptor, schemas: &mut Schemas) -> Value {
    let name = (method.parent_service().full_name(), method.name());
    let shape = services.shape(name);
    let mut item = json!({ "post": call(method, shape, schemas) });
    merge(&mut item, json!({ "post": shared(method, shape) }));
    if services.is_watch(name) {
        merge(&mut item, json!({ "get": watch(method, schemas) }));
        merge(&mut item, json!({ "get": shared(method, shape) }));
    }
    item
}

/// The security scheme that only watches accept.
pub(super) fn token_scheme() -> Value {
    json!({
        "type": "apiKey",
        "in": "query",
        "name": events::TOKEN_PARAMETER,
        "description": "A token, for an EventSource, which cannot send headers.",
    })
}

fn call(method: &MethodDescriptor, shape: Shape, schemas: &mut Schemas) -> Value {
    let [request, response] = [method.input(), method.output()]
        .map(|message| json!({ "schema": schemas.of(Kind::Message(message)) }));
    let mut body = json!({ "required": true, "content": { "application/json": request } });
    if shape.takes_stream {
        let lines = json!({
            "description": "Any number of requests, one per line. The responses are combined.",
            "content": { "application/x-ndjson": request },
        });
        merge(&mut body, lines);
    }
    let (media_type, about) = match shape.gives_stream {
        true => ("application/x-ndjson", "One response per line. An error aborts the body."),
        false => ("application/json", "The response."),
    };
    let header = if shape.reads { "Consistency" } else { "IdempotencyKey" };
    let header = (!shape.gives_stream).then(|| reference("parameters", header));
    json!({
        "operationId": method.full_name(),
        "summary": method.name(),
        "parameters": header.as_slice(),
        "requestBody": body,
        "responses": { "200": { "description": about, "content": { media_type: response } } },
    })
}

fn watch(method: &MethodDescriptor, schemas: &mut Schemas) -> Value {
    let request = method.input();
    let fields = request.fields().filter(|field| !query::RESERVED.contains(&field.json_name()));
    let parameters: Vec<_> = fields.map(|field| parameter(&field, schemas)).collect();
    let about = format!(
        "Server-sent events. The data of each `message` event is a {} in JSON: first the current \
         state, and then each change. An error ends the stream with a `problem` event, whose data \
         is a Problem. With `Accept: text/event-stream`, this also applies to an error before the \
         first state.",
        method.output().full_name(),
    );
    json!({
        "operationId": format!("{}.eventSource", method.full_name()),
        "summary": format!("{} as server-sent events", method.name()),
        "parameters": parameters,
        "security": [{ "bearer": [] }, { "basic": [] }, { "accessToken": [] }, {}],
        "responses": {
            "200": {
                "description": about,
                "content": { (events::MEDIA_TYPE): { "schema": { "type": "string" } } },
            },
            "204": { "description": "Last-Event-ID shows that a permanent error ended the watch." },
        },
    })
}

fn parameter(field: &FieldDescriptor, schemas: &mut Schemas) -> Value {
    let mut schema = schemas.of(field.kind());
    if query::takes_json(field) {
        schema = json!({
            "type": "string",
            "contentMediaType": "application/json",
            "contentSchema": schema,
        });
    }
    if field.is_list() {
        schema = json!({ "type": "array", "items": schema });
    }
    let parameter = json!({ "name": field.json_name(), "in": "query", "schema": schema });
    described(parameter, &[&comment(&field.parent_file(), field.path())])
}

/// The parts that both operations of a method have.
fn shared(method: &MethodDescriptor, shape: Shape) -> Value {
    let service = method.parent_service().full_name();
    let right = if shape.reads { "read" } else { "write" };
    let permission = format!("Requires the permission `{right}` on `{service}`.");
    let mut operation = json!({
        "tags": [service],
        "parameters": [reference("parameters", "TimeoutMs"), {
            "name": "traceparent",
            "in": "header",
            "description": "The W3C trace context of the call.",
            "schema": { "type": "string" },
        }],
        "responses": {
            "401": reference("responses", "Unauthenticated"),
            "403": reference("responses", "Forbidden"),
            "default": reference("responses", "Problem"),
        },
    });
    if method.method_descriptor_proto().options.as_ref().is_some_and(|it| it.deprecated()) {
        merge(&mut operation, json!({ "deprecated": true }));
    }
    described(operation, &[&comment(&method.parent_file(), method.path()), &permission])
}
