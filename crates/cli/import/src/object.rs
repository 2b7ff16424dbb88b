//! Parses the members of a JSON object without copying them, which `serde_json::Value` would do.

use std::borrow::Cow;
use std::collections::HashSet;
use std::fmt;
use std::marker::PhantomData;

use indexmap::IndexMap;
use serde::Deserialize;
use serde::de::{Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Number;
use serde_json::value::RawValue;

/// The number of members for which an object has room at first.
const USUAL_MEMBERS_MAX: usize = 24;

/// The members of an object, in their order. Of several with the same name, the last one counts.
#[derive(Debug)]
pub(super) struct Object<'j, V = Member<'j>>(Vec<(Name<'j>, V)>);

/// An object whose values are their texts.
pub(super) type RawObject<'j> = Object<'j, &'j RawValue>;

/// The name of a member, which is borrowed unless it has escapes.
#[derive(Debug, Deserialize)]
struct Name<'j>(#[serde(borrow)] Cow<'j, str>);

/// The value of a member.
#[derive(Debug)]
pub(super) enum Member<'j> {
    Null,
    Bool(bool),
    Number(Number),
    Text(Cow<'j, str>),
    /// An array or an object.
    Nested,
}

impl<'j, V: Deserialize<'j>> Object<'j, V> {
    /// Returns `None` unless the text is a valid object.
    pub(super) fn parse(json: &'j [u8]) -> Option<Self> {
        let mut parser = serde_json::Deserializer::from_str(str::from_utf8(json).ok()?);
        let object = parser.deserialize_map(ObjectVisitor(PhantomData)).ok()?;
        parser.end().ok().map(|()| object)
    }

    /// Parses a stored value, which has no members unless it is an object.
    pub(super) fn of(value: &'j [u8]) -> Self {
        Self::parse(value).unwrap_or(Self(Vec::new()))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &V)> {
        self.0.iter().map(|(name, value)| (&*name.0, value))
    }

    pub(super) fn get(&self, name: &str) -> Option<&V> {
        self.0.iter().rfind(|(own, _)| own.0 == name).map(|(_, value)| value)
    }

    /// Like [`Object::get`], for a member that most rows have at this position.
    pub(super) fn get_near(&self, name: &str, position: usize) -> Option<&V> {
        let likely = self.0.get(position).filter(|(own, _)| own.0 == name);
        likely.map(|(_, value)| value).or_else(|| self.get(name))
    }

    /// Returns the members that count, each name once.
    pub(super) fn by_name(&self) -> IndexMap<&str, &V> {
        self.iter().collect()
    }

    /// Returns the first name that an earlier member also has.
    pub(super) fn repeated_name(&self) -> Option<&str> {
        let mut seen = HashSet::with_capacity(self.0.len());
        self.iter().map(|(name, _)| name).find(|name| !seen.insert(*name))
    }

    /// Whether the names of the members are the first of these names, in the same order.
    pub(super) fn follows<'n>(&self, mut names: impl Iterator<Item = &'n String>) -> bool {
        self.iter().all(|(own, _)| names.next().is_some_and(|name| name == own))
    }
}

/// Whether two objects have the same names in the same order. This neither parses nor validates
/// their values.
pub(super) fn have_same_names(one: &[u8], other: &[u8]) -> bool {
    names(one).eq(names(other))
}

/// Whether two objects have the same text until after each of these members.
pub(super) fn begin_alike(one: &[u8], other: &[u8], members: &[String]) -> bool {
    let length = one.iter().zip(other).take_while(|(left, right)| left == right).count();
    members.iter().all(|member| {
        let is_member = |name: &[u8]| name.strip_suffix(b"\"") == Some(member.as_bytes());
        let mut common = names(one.get(..length).unwrap_or_default());
        common.any(is_member) && common.next().is_some()
    })
}

/// Returns the names of an object's own members, as they are written.
fn names(json: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut bytes = json.iter();
    let mut depth = 0_i64;
    let mut string: &[u8] = &[];
    std::iter::from_fn(move || {
        loop {
            match bytes.next()? {
                b'"' => {
                    let rest = bytes.as_slice();
                    while *bytes.find(|byte| matches!(byte, b'"' | b'\\'))? == b'\\' {
                        bytes.next();
                    }
                    string = rest.get(..rest.len() - bytes.len())?;
                }
                b':' if depth == 1 => return Some(string),
                b'{' | b'[' => depth += 1,
                b'}' | b']' => depth -= 1,
                _ => {}
            }
        }
    })
}

struct ObjectVisitor<V>(PhantomData<V>);

impl<'j, V: Deserialize<'j>> Visitor<'j> for ObjectVisitor<V> {
    type Value = Object<'j, V>;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an object")
    }

    fn visit_map<A: MapAccess<'j>>(self, mut object: A) -> Result<Self::Value, A::Error> {
        let mut members = Vec::with_capacity(USUAL_MEMBERS_MAX);
        while let Some(member) = object.next_entry()? {
            members.push(member);
        }
        Ok(Object(members))
    }
}

impl<'j> Deserialize<'j> for Member<'j> {
    fn deserialize<D: Deserializer<'j>>(parser: D) -> Result<Self, D::Error> {
        parser.deserialize_any(MemberVisitor)
    }
}

struct MemberVisitor;

impl<'j> Visitor<'j> for MemberVisitor {
    type Value = Member<'j>;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a value")
    }

    fn visit_unit<E>(self) -> Result<Self::Value, E> {
        Ok(Member::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Self::Value, E> {
        Ok(Member::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Self::Value, E> {
        Ok(Member::Number(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Self::Value, E> {
        Ok(Member::Number(value.into()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Self::Value, E> {
        Ok(Number::from_f64(value).map_or(Member::Null, Member::Number))
    }

    fn visit_borrowed_str<E>(self, text: &'j str) -> Result<Self::Value, E> {
        Ok(Member::Text(text.into()))
    }

    fn visit_str<E>(self, text: &str) -> Result<Self::Value, E> {
        Ok(Member::Text(text.to_owned().into()))
    }

    // Unlike `IgnoredAny`, parsing the contents rejects what queries could not read.
    fn visit_seq<A: SeqAccess<'j>>(self, mut array: A) -> Result<Self::Value, A::Error> {
        while array.next_element::<Member<'j>>()?.is_some() {}
        Ok(Member::Nested)
    }

    fn visit_map<A: MapAccess<'j>>(self, mut object: A) -> Result<Self::Value, A::Error> {
        while object.next_entry::<Name<'j>, Member<'j>>()?.is_some() {}
        Ok(Member::Nested)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn an_object_is_valid_exactly_if_it_is_a_valid_value() {
        let deep = format!(r#"{{"a":{}{}}}"#, "[".repeat(200), "]".repeat(200));
        for json in [
            r#" {"a\n":-1,"b":[1.5,{"c":null}],"d":"\u00e9","e":true} "#,
            r#"{"a":[1e999]}"#,
            r#"{"a":{"b":"\ud800"}}"#,
            r#"{"a":1} x"#,
            r#"{"a":1"#,
            "[1]",
            &deep,
        ] {
            let is_valid = serde_json::from_str::<Value>(json).is_ok_and(|it| it.is_object());
            let object: Option<Object<'_>> = Object::parse(json.as_bytes());
            assert_eq!(object.is_some(), is_valid, "{json}");
        }
    }

    #[test]
    fn only_the_names_of_an_objects_own_members_are_compared() {
        let one = br#"{"a":"x\":{\\","b":{"c":[1,{"d":2}]}}"#;
        for (other, is_same) in [
            (r#"{ "a" : [], "b" : ":" }"#, true),
            (r#"{"a":1}"#, false),
            (r#"{"a":1,"b":2,"c":3}"#, false),
            (r#"{"a":{"b":2}}"#, false),
        ] {
            assert_eq!(have_same_names(one, other.as_bytes()), is_same, "{other}");
        }
    }
}
