//! The display format of a service's rows: keys as text, and messages as JSON.

use std::sync::Arc;

use breccia_ring::key::Key;
use breccia_shard::RowFormat;
use breccia_shard::row_format::SCALAR_COLUMN;
use breccia_types::{Column, ColumnType};
use prost::{DecodeError, Message, Name};
use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, SerializeOptions,
};

/// The format of a table's rows, derived from its key and value types.
#[derive(Debug, Clone)]
pub(crate) struct Schema {
    show: fn(&[u8]) -> Option<String>,
    parse: fn(&str) -> Option<Vec<u8>>,
    key_types: fn() -> Option<Vec<Vec<&'static str>>>,
    check: fn(&[u8]) -> Result<(), DecodeError>,
    /// The full name of the values' message.
    message: Option<String>,
}

/// A [`Schema`] together with the descriptor of its message.
pub(crate) struct Described {
    schema: Schema,
    message: Option<MessageDescriptor>,
}

impl Schema {
    pub(super) fn of<K: Key, V: Message + Default + Name>() -> Self {
        let check = |value: &[u8]| V::decode(value).map(drop);
        Self { message: Some(V::full_name()), check, ..Self::of_keys::<K>() }
    }

    /// The schema of a table whose values are self-describing or empty.
    pub(super) fn of_keys<K: Key>() -> Self {
        let (show, parse, key_types) = (K::show_key, K::parse_key, K::key_types);
        Self { show, parse, key_types, check: |_| Ok(()), message: None }
    }

    /// The Rust types of the parts of each key component, unless the key has a custom type.
    pub(crate) fn key_types(&self) -> Option<Vec<Vec<&'static str>>> {
        (self.key_types)()
    }

    pub(super) fn check_value(&self, value: &[u8]) -> Result<(), DecodeError> {
        (self.check)(value)
    }

    /// Looks up the message in the service's files and among protobuf's well-known types.
    pub(crate) fn describe(&self, pool: Option<&DescriptorPool>) -> Arc<Described> {
        let found = self.message.as_deref().and_then(|name| {
            let own = pool.and_then(|pool| pool.get_message_by_name(name));
            own.or_else(|| DescriptorPool::global().get_message_by_name(name))
        });
        Arc::new(Described { schema: self.clone(), message: found })
    }
}

impl Described {
    /// The descriptor of the values' message, if it is known.
    pub(crate) const fn message(&self) -> Option<&MessageDescriptor> {
        self.message.as_ref()
    }

    /// The column of a table whose values are scalars, such as `u64` or `String`.
    pub(crate) fn scalar_column(&self) -> Option<Column> {
        let message = self.message.as_ref().filter(|it| it.package_name() == "google.protobuf")?;
        let column_type = match message.name() {
            "Timestamp" => ColumnType::Timestamp,
            // The wrappers of scalars have a single field.
            _ if message.fields().len() == 1 => type_of(&message.get_field_by_name(SCALAR_COLUMN)?),
            _ => return None,
        };
        Some(Column { name: SCALAR_COLUMN.to_owned(), column_type, nullable: true })
    }

    /// The fields of the message, as queries see them.
    pub(crate) fn columns(&self) -> Vec<Column> {
        let is_own = |message: &&MessageDescriptor| message.package_name() != "google.protobuf";
        let fields = self.message.iter().filter(is_own).flat_map(MessageDescriptor::fields);
        let column = |field: FieldDescriptor| Column {
            name: field.name().to_owned(),
            column_type: type_of(&field),
            nullable: true,
        };
        fields.map(column).collect()
    }
}

fn type_of(field: &FieldDescriptor) -> ColumnType {
    if field.is_list() || field.is_map() {
        return ColumnType::Json;
    }
    match field.kind() {
        Kind::Bool => ColumnType::Boolean,
        Kind::Float | Kind::Double => ColumnType::Float,
        Kind::String | Kind::Bytes | Kind::Enum(_) => ColumnType::Text,
        Kind::Message(message) if message.full_name() == "google.protobuf.Timestamp" => {
            ColumnType::Timestamp
        }
        Kind::Message(_) => ColumnType::Json,
        _ => ColumnType::Integer,
    }
}

impl RowFormat for Described {
    fn show_key(&self, key: &[u8]) -> Option<String> {
        (self.schema.show)(key)
    }

    fn read_key(&self, text: &str) -> Option<Vec<u8>> {
        (self.schema.parse)(text)
    }

    fn show_value(&self, value: &[u8]) -> Option<String> {
        let message = DynamicMessage::decode(self.message.clone()?, value).ok()?;
        let mut out = serde_json::Serializer::new(Vec::new());
        // Numbers stay numbers and fields keep their `.proto` names, so that they match the
        // columns.
        let options = SerializeOptions::new()
            .stringify_64_bit_integers(false)
            .use_proto_field_name(true)
            .skip_default_fields(false);
        message.serialize_with_options(&mut out, &options).ok()?;
        String::from_utf8(out.into_inner()).ok()
    }
}
