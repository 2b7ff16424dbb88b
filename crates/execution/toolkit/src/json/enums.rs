//! Finds the enum names in a JSON request that its message does not define.

use std::fmt;

use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use serde::Deserializer;
use serde::de::{DeserializeSeed, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};

/// Checks the enum names of the consecutive requests in a body, which are otherwise valid. The
/// error lists the valid names.
pub(super) fn check(message: &MessageDescriptor, body: &[u8]) -> Result<(), String> {
    let mut from = serde_json::Deserializer::from_slice(body);
    while from.end().is_err() {
        let request = Expected { field: "", kind: Kind::Message(message.clone()) };
        let mut track = serde_path_to_error::Track::new();
        let checked =
            request.deserialize(serde_path_to_error::Deserializer::new(&mut from, &mut track));
        checked.map_err(|error| format!("{}: {error}", track.path()))?;
    }
    Ok(())
}

/// Visits the value of a field, or each element if the value is an array. It builds no document,
/// which would take many times the memory of the body.
#[derive(Clone)]
struct Expected<'f> {
    field: &'f str,
    kind: Kind,
}

impl<'de> DeserializeSeed<'de> for Expected<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        match &self.kind {
            // The types that come with protobuf have JSON forms of their own.
            Kind::Message(message) if message.package_name() != "google.protobuf" => {}
            Kind::Enum(_) => {}
            _ => return from.deserialize_ignored_any(IgnoredAny).map(drop),
        }
        from.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Expected<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a message or an enum value")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<(), E> {
        let Kind::Enum(values) = &self.kind else { return Ok(()) };
        if values.get_value_by_name(name).is_some() {
            return Ok(());
        }
        let names: Vec<_> = values.values().map(|value| value.name().to_owned()).collect();
        let (field, names) = (self.field, names.join(", "));
        Err(E::custom(format!("{field} cannot be {name:?} (valid names: {names})")))
    }

    fn visit_i64<E: Error>(self, _: i64) -> Result<(), E> {
        Ok(())
    }

    fn visit_u64<E: Error>(self, _: u64) -> Result<(), E> {
        Ok(())
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        while elements.next_element_seed(self.clone())?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        while let Some(name) = members.next_key::<String>()? {
            match self.kind.as_message().and_then(|message| member(message, &name)) {
                Some(member) => {
                    let is_entry = member.parent_message().is_map_entry();
                    let field = if is_entry { self.field } else { member.name() };
                    members.next_value_seed(Expected { field, kind: member.kind() })?;
                }
                None => {
                    members.next_value::<IgnoredAny>()?;
                }
            }
        }
        Ok(())
    }
}

/// The field that describes the value of an object's member.
fn member(message: &MessageDescriptor, name: &str) -> Option<FieldDescriptor> {
    match message.is_map_entry() {
        true => Some(message.map_entry_value_field()),
        false => message.get_field_by_json_name(name).or_else(|| message.get_field_by_name(name)),
    }
}
