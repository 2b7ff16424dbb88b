//! The REST route that describes the methods of an application's own services.

use axum::Json;
use prost_reflect::{FieldDescriptor, Kind};
use serde::Serialize;

use crate::http::app::App;

#[derive(Debug, Serialize)]
pub(super) struct MethodsBody {
    methods: Vec<MethodBody>,
}

#[derive(Debug, Serialize)]
struct MethodBody {
    service: &'static str,
    method: &'static str,
    read_only: bool,
    streams: bool,
    fields: Vec<FieldBody>,
}

/// A field of a request.
#[derive(Debug, Serialize)]
struct FieldBody {
    name: String,
    r#type: String,
    repeated: bool,
    /// The values of an enumeration, or the fields of a message.
    members: Vec<String>,
}

/// Lists the methods that clients can call with JSON. Like gRPC reflection, it needs no permission.
pub(super) async fn list(app: App) -> Json<MethodsBody> {
    let methods = app.services.methods().filter_map(|(service, method)| {
        let request = app.services.describe(service, method).ok()?.input();
        let shape = app.services.shape((service, method));
        let fields = request.fields().map(|field| describe(&field)).collect();
        Some(MethodBody {
            service,
            method,
            read_only: shape.reads,
            streams: shape.gives_stream,
            fields,
        })
    });
    Json(MethodsBody { methods: methods.collect() })
}

fn describe(field: &FieldDescriptor) -> FieldBody {
    let (name, members) = match field.kind() {
        _ if field.is_map() => ("map".to_owned(), Vec::new()),
        Kind::Enum(of) => ("enum".to_owned(), of.values().map(|it| it.name().to_owned()).collect()),
        Kind::Message(of) => {
            (of.full_name().to_owned(), of.fields().map(|it| it.json_name().to_owned()).collect())
        }
        // The debug form of a scalar is its name in a `.proto` file.
        scalar => (format!("{scalar:?}"), Vec::new()),
    };
    FieldBody {
        name: field.json_name().to_owned(),
        r#type: name,
        repeated: field.is_list(),
        members,
    }
}
