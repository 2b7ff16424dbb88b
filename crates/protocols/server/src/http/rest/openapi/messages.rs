//! Describes Breccia's own protobuf messages as REST writes them.
//!
//! In `openapi.json`, `{"x-message": "Finding"}` stands for the schema of `breccia.v1.Finding`. Any
//! other keyword beside it replaces the generated one.
//!
//! These messages do not follow protobuf's JSON mapping, as those of services do. They are
//! serialized as `crates/api/build.rs` specifies: every field is written under its protobuf name,
//! integers are numbers, and an absent value is null.

use std::collections::HashMap;

use breccia_api::FILE_DESCRIPTOR_SET;
use breccia_types::RequestError;
use prost_reflect::{DescriptorPool, FieldDescriptor, Kind, MessageDescriptor};
use serde_json::{Map, Value, json};

use super::merge;
use super::schemas::{comment, described, reference};

const KEYWORD: &str = "x-message";
const PACKAGE: &str = "breccia.v1.";

/// The fields whose own fields appear directly in the enclosing object.
const FLATTENED: [&str; 2] = ["DescribedCall.call", "RetryMethodResponse.calls"];

/// The fields that hold a message and are never null.
const ALWAYS_SET: [&str; 11] = [
    "AcceptConflictResponse.accepted",
    "CheckedReplica.node",
    "CreateIndexResponse.index",
    "LeaderLoad.node",
    "NodeStatus.memory",
    "NodeStatus.metrics",
    "PlannedMove.node",
    "SafeToStopResponse.node",
    "ShardContents.contents",
    "StepDownResponse.node",
    "TableStats.total",
];

/// Replaces every `x-message` in the document with the schema of its message.
pub(super) fn expand(document: &mut Value) -> Result<(), RequestError> {
    let pool = DescriptorPool::decode(FILE_DESCRIPTOR_SET).map_err(RequestError::internal)?;
    let schemas = document.pointer("/components/schemas").and_then(Value::as_object);
    let names = schemas.into_iter().flatten().filter_map(|(name, schema)| {
        Some((schema.get(KEYWORD)?.as_str()?.to_owned(), name.clone()))
    });
    Messages { pool, names: names.collect() }.expand(document)
}

struct Messages {
    pool: DescriptorPool,
    /// The names of the schemas, by the names of their messages. Other messages are inlined.
    names: HashMap<String, String>,
}

impl Messages {
    fn expand(&self, value: &mut Value) -> Result<(), RequestError> {
        let Value::Object(members) = value else { return Ok(()) };
        let Some(Value::String(name)) = members.shift_remove(KEYWORD) else {
            return members.values_mut().try_for_each(|member| self.expand(member));
        };
        let message = self.pool.get_message_by_name(&format!("{PACKAGE}{name}"));
        let message =
            message.ok_or_else(|| RequestError::internal(format!("no message {name}")))?;
        if let Value::Object(generated) = self.of_message(&message) {
            for (keyword, value) in generated {
                members.entry(keyword).or_insert(value);
            }
        }
        Ok(())
    }

    fn of_message(&self, message: &MessageDescriptor) -> Value {
        let properties = self.properties(message);
        let required: Vec<_> = properties.keys().collect();
        let schema = json!({ "type": "object", "required": required, "properties": properties });
        described(schema, &[&comment(&message.parent_file(), message.path())])
    }

    fn properties(&self, message: &MessageDescriptor) -> Map<String, Value> {
        let mut properties = Map::new();
        for field in message.fields() {
            if let Kind::Message(inner) = field.kind()
                && FLATTENED.contains(&short_name(&field))
            {
                properties.extend(self.properties(&inner));
                continue;
            }
            let about = comment(&field.parent_file(), field.path()).replace("Absent", "Null");
            let schema = narrowed(short_name(&field)).unwrap_or_else(|| self.of_field(&field));
            properties.insert(field.name().to_owned(), described(schema, &[&about]));
        }
        properties
    }

    fn of_field(&self, field: &FieldDescriptor) -> Value {
        let mut schema = self.of_kind(field.kind());
        if field.is_list() {
            return json!({ "type": "array", "items": schema });
        }
        if !field.supports_presence() || ALWAYS_SET.contains(&short_name(field)) {
            return schema;
        }
        if matches!(field.kind(), Kind::Message(_) | Kind::Bytes) {
            return json!({ "oneOf": [schema, { "type": "null" }] });
        }
        let nullable = json!({ "type": [schema.get("type"), "null"] });
        merge(&mut schema, nullable);
        schema
    }

    fn of_kind(&self, kind: Kind) -> Value {
        match kind {
            Kind::Bool => json!({ "type": "boolean" }),
            Kind::String => json!({ "type": "string" }),
            Kind::Bytes => reference("schemas", "Octets"),
            Kind::Float | Kind::Double => json!({ "type": "number" }),
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 | Kind::Enum(_) => {
                json!({ "type": "integer", "format": "int32" })
            }
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => {
                json!({ "type": "integer", "format": "int64" })
            }
            Kind::Uint32 | Kind::Fixed32 | Kind::Uint64 | Kind::Fixed64 => {
                json!({ "type": "integer", "format": "int64", "minimum": 0 })
            }
            Kind::Message(message) => match self.names.get(message.name()) {
                Some(name) => reference("schemas", name),
                None => self.of_message(&message),
            },
        }
    }
}

/// The schema of a field that has its own serializer, or fewer values than its type.
fn narrowed(field: &str) -> Option<Value> {
    let choice = |names: &[&str]| json!({ "type": "string", "enum": names });
    Some(match field {
        "CheckedReplica.verdict" => choice(&["equal", "differs", "undecided", "unreadable"]),
        "Finding.severity" => choice(&["info", "warning", "critical"]),
        "FinishedCall.outcome" => {
            choice(&["succeeded", "rejected", "dropped", "canceled", "fired", "unknown"])
        }
        "NodeVersion.level_known" | "UpgradeResponse.next_level" => {
            json!({ "type": ["integer", "null"], "minimum": 1 })
        }
        "PlannedMove.action" => choice(&["copy", "promote", "demote", "remove"]),
        "Replica.role" => json!({
            "type": ["string", "null"],
            "enum": ["leader", "follower", "learner", "stopped", null],
        }),
        "ShardStatus.role" => choice(&["leader", "follower", "learner", "stopped"]),
        "SlowRequest.protocol" => choice(&["redis", "postgres", "grpc", "rest"]),
        "StageTime.stage" => choice(&[
            "queue",
            "fsync",
            "replication",
            "apply",
            "read",
            "service",
            "forward",
            "retry",
            "lock",
            "other",
        ]),
        "StoredCall.kind" => choice(&["send", "timer", "effect", "scheduled"]),
        "StoredCall.request" => json!({}),
        "StoredCall.state" => choice(&["waiting", "running", "failing", "held", "parked", "dead"]),
        "TableIndex.state" => choice(&["building", "ready", "disabled"]),
        "TablePass.id" => json!({ "type": "string" }),
        "UpgradeResponse.level" => json!({ "type": "integer", "minimum": 1 }),
        _ => return None,
    })
}

/// The name of a field as `Message.field`.
fn short_name(field: &FieldDescriptor) -> &str {
    field.full_name().trim_start_matches(PACKAGE)
}
