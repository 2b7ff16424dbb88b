//! Describes the JSON mapping of protobuf messages in JSON Schema.

use std::collections::BTreeMap;

use prost_reflect::{EnumDescriptor, FieldDescriptor, FileDescriptor, Kind, MessageDescriptor};
use serde_json::{Value, json};

use super::merge;
use crate::http::rest::query::{unwrapped, well_known};

/// The name of the schema for the floating-point values that JSON has no numbers for.
const NON_FINITE: &str = "NonFiniteNumber";

/// The named schemas of a document. Only types that a public method uses are included.
#[derive(Default)]
pub(super) struct Schemas {
    defined: BTreeMap<String, Value>,
    /// The messages that have been referred to, and may not be defined yet.
    pending: Vec<MessageDescriptor>,
}

impl Schemas {
    /// Defines the messages that occur in requests, where every field may be omitted.
    pub(super) fn of_requests(requests: impl Iterator<Item = MessageDescriptor>) -> Self {
        let mut schemas = Self::default();
        for request in requests {
            schemas.of(Kind::Message(request));
        }
        schemas.define_pending(|_| false);
        schemas
    }

    /// Defines the messages that occur only in responses, which include default values, and returns
    /// all schemas by name.
    pub(super) fn finish(mut self) -> BTreeMap<String, Value> {
        self.define_pending(|field| !field.supports_presence());
        self.defined
    }

    /// The schema of one value, in the form that a node writes. A node also reads other forms.
    pub(super) fn of(&mut self, kind: Kind) -> Value {
        match unwrapped(kind) {
            Kind::Bool => json!({ "type": "boolean" }),
            Kind::String => json!({ "type": "string" }),
            Kind::Bytes => json!({ "type": "string", "contentEncoding": "base64" }),
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => {
                json!({ "type": "integer", "format": "int32" })
            }
            Kind::Uint32 | Kind::Fixed32 => {
                json!({ "type": "integer", "format": "int64", "minimum": 0, "maximum": u32::MAX })
            }
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => {
                json!({ "type": "string", "format": "int64", "pattern": "^-?[0-9]+$" })
            }
            Kind::Uint64 | Kind::Fixed64 => {
                json!({ "type": "string", "format": "uint64", "pattern": "^[0-9]+$" })
            }
            Kind::Float | Kind::Double => {
                let names = json!({ "type": "string", "enum": ["NaN", "Infinity", "-Infinity"] });
                self.defined.insert(NON_FINITE.to_owned(), names);
                json!({ "anyOf": [{ "type": "number" }, reference("schemas", NON_FINITE)] })
            }
            Kind::Enum(values) => self.of_enum(&values),
            Kind::Message(message) => self.of_message(message),
        }
    }

    fn of_enum(&mut self, values: &EnumDescriptor) -> Value {
        if values.full_name() == "google.protobuf.NullValue" {
            return json!({ "type": "null" });
        }
        let (file, name) = (values.parent_file(), schema_name(values.full_name()));
        self.defined.entry(name.clone()).or_insert_with(|| {
            let names: Vec<_> = values.values().map(|value| value.name().to_owned()).collect();
            let meanings = values.values().filter_map(|value| {
                let about = comment(&file, value.path());
                (!about.is_empty()).then(|| format!("- `{}`: {about}", value.name()))
            });
            let meanings = meanings.collect::<Vec<_>>().join("\n");
            let schema = json!({ "type": "string", "enum": names });
            described(schema, &[&comment(&file, values.path()), &meanings])
        });
        // A value that this release has no name for is written as its number.
        json!({ "anyOf": [reference("schemas", &name), { "type": "integer", "format": "int32" }] })
    }

    fn of_message(&mut self, message: MessageDescriptor) -> Value {
        match well_known(&message) {
            Some("Timestamp") => json!({ "type": "string", "format": "date-time" }),
            Some("Duration") => json!({ "type": "string", "pattern": r"^-?[0-9]+(\.[0-9]+)?s$" }),
            Some("FieldMask") => json!({ "type": "string" }),
            Some("Struct") => json!({ "type": "object", "additionalProperties": true }),
            Some("ListValue") => json!({ "type": "array", "items": {} }),
            Some("Value") => json!({}),
            Some("Any") => json!({
                "type": "object",
                "properties": { "@type": { "type": "string" } },
                "required": ["@type"],
                "additionalProperties": true,
            }),
            _ if message.is_map_entry() => {
                let values = self.of(message.map_entry_value_field().kind());
                json!({ "type": "object", "additionalProperties": values })
            }
            _ => {
                let name = schema_name(message.full_name());
                self.pending.push(message);
                reference("schemas", &name)
            }
        }
    }

    fn define_pending(&mut self, is_required: fn(&FieldDescriptor) -> bool) {
        while let Some(message) = self.pending.pop() {
            let name = schema_name(message.full_name());
            if self.defined.contains_key(&name) {
                continue;
            }
            let properties: Value = message
                .fields()
                .map(|it| (it.json_name().to_owned(), self.of_field(&it)))
                .collect();
            let mut schema = json!({ "type": "object", "properties": properties });
            for field in message.fields().filter(is_required) {
                merge(&mut schema, json!({ "required": [field.json_name()] }));
            }
            let about = comment(&message.parent_file(), message.path());
            self.defined.insert(name, described(schema, &[&about]));
        }
    }

    fn of_field(&mut self, field: &FieldDescriptor) -> Value {
        let mut schema = self.of(field.kind());
        if field.is_list() {
            schema = json!({ "type": "array", "items": schema });
        }
        if field.field_descriptor_proto().options.as_ref().is_some_and(|it| it.deprecated()) {
            merge(&mut schema, json!({ "deprecated": true }));
        }
        // The rule is given in words, so that a generated client has one type for the message.
        let rule = field.containing_oneof().filter(|oneof| oneof.fields().len() > 1).map(|oneof| {
            let names: Vec<_> = oneof.fields().map(|it| format!("`{}`", it.json_name())).collect();
            format!("At most one of {} is set.", names.join(", "))
        });
        let about = comment(&field.parent_file(), field.path());
        described(schema, &[&about, &rule.unwrap_or_default()])
    }
}

/// A name with a dot cannot collide with that of one of Breccia's own schemas.
fn schema_name(full_name: &str) -> String {
    if full_name.contains('.') { full_name.to_owned() } else { format!("proto.{full_name}") }
}

/// A reference to a component of the document.
pub(super) fn reference(kind: &str, name: &str) -> Value {
    json!({ "$ref": format!("#/components/{kind}/{name}") })
}

/// The comments before and after the definition at `path` in a `.proto` file; empty if it has none.
pub(super) fn comment(file: &FileDescriptor, path: &[i32]) -> String {
    let source = file.file_descriptor_proto().source_code_info.iter();
    let found = source.flat_map(|source| &source.location).find(|location| location.path == path);
    let texts = found.into_iter().flat_map(|it| [it.leading_comments(), it.trailing_comments()]);
    let lines = texts.flat_map(str::lines).map(|line| line.trim_start_matches('/'));
    let lines: Vec<_> = lines.map(|line| line.strip_prefix(' ').unwrap_or(line)).collect();
    lines.join("\n").trim().to_owned()
}

/// Gives an object a description that consists of the paragraphs that are not empty.
pub(super) fn described(mut object: Value, paragraphs: &[&str]) -> Value {
    let paragraphs: Vec<_> = paragraphs.iter().copied().filter(|text| !text.is_empty()).collect();
    if !paragraphs.is_empty() {
        merge(&mut object, json!({ "description": paragraphs.join("\n\n") }));
    }
    object
}
