//! The JSON form of a collection, in which REST, gRPC, SQL, functions and exports see it.
//!
//! ```text
//! {"type":"hash","version":1700000000000000,"count":1,"members":[{"member":"f","value":"v"}]}
//! ```
//!
//! Only a small collection has `members`. Bytes that are not UTF-8 appear as `{"base64":"…"}`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::{Body, Head, Kind, decode_score};

const START: &str = r#"{"type":""#;

/// Returns the JSON form of a head.
#[must_use]
pub fn of_head(head: &Head) -> Vec<u8> {
    let (kind, version, count) = (head.kind.name(), head.revision.as_micros(), head.count());
    let mut json = format!(r#"{START}{kind}","version":{version},"count":{count}"#).into_bytes();
    if let Body::Small(items) = &head.body {
        json.extend_from_slice(br#","members":["#);
        for (index, item) in items.iter().enumerate() {
            json.extend_from_slice(if index == 0 { b"" } else { b"," });
            put_member(&mut json, head.kind, &item.name, &item.value);
        }
        json.push(b']');
    }
    json.push(b'}');
    json
}

/// Returns the kind of a collection, given its JSON form.
#[must_use]
pub fn kind_of(json: &[u8]) -> Option<Kind> {
    let name = json.strip_prefix(START.as_bytes())?;
    Kind::stored().find(|kind| name.starts_with(kind.name().as_bytes()))
}

/// Whether the JSON form of a collection contains its members.
#[must_use]
pub fn has_members(json: &[u8]) -> bool {
    json.ends_with(b"]}")
}

/// Appends the JSON object for a member of a hash, list, set or sorted set.
pub fn put_member(json: &mut Vec<u8>, kind: Kind, name: &[u8], value: &[u8]) {
    json.extend_from_slice(if kind == Kind::List { br#"{"value":"# } else { br#"{"member":"# });
    put_bytes(json, name);
    match kind {
        Kind::Hash => {
            json.extend_from_slice(br#","value":"#);
            put_bytes(json, value);
        }
        Kind::SortedSet => {
            let score = decode_score(value);
            // JSON has no infinite numbers.
            let quote = if score.is_finite() { "" } else { "\"" };
            json.extend_from_slice(format!(r#","score":{quote}{score:?}{quote}"#).as_bytes());
        }
        Kind::List | Kind::Set | Kind::Stream | Kind::Bitmap => {}
    }
    json.push(b'}');
}

/// Adds an expiry time in milliseconds since 1970 to the JSON object for a field of a hash.
pub fn add_field_expiry(object: &mut Vec<u8>, millis: i64) {
    object.pop();
    object.extend_from_slice(format!(r#","expires_at":{millis}}}"#).as_bytes());
}

/// Appends bytes as a JSON string, or as an object with their base64 form if they are not UTF-8.
pub fn put_bytes(json: &mut Vec<u8>, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        // Writing a string to memory does not fail.
        Ok(text) => drop(serde_json::to_writer(json, text)),
        Err(_) => {
            let object = format!(r#"{{"base64":"{}"}}"#, STANDARD.encode(bytes));
            json.extend_from_slice(object.as_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use breccia_types::Timestamp;
    use bytes::Bytes;

    use super::super::{Item, Large, encode_score};
    use super::*;

    #[test]
    fn a_head_is_shown_with_its_members_only_if_it_is_small() {
        let item = |name: &'static [u8], score| Item {
            name: Bytes::from_static(name),
            value: encode_score(score).to_vec().into(),
        };
        let body = Body::Small(vec![item(b"a\"", 1.5), item(b"\xff", f64::INFINITY)]);
        let mut head = Head { kind: Kind::SortedSet, revision: Timestamp::from_micros(9), body };
        let json = of_head(&head);
        assert_eq!(
            String::from_utf8_lossy(&json),
            r#"{"type":"zset","version":9,"count":2,"members":[{"member":"a\"","score":1.5},{"member":{"base64":"/w=="},"score":"inf"}]}"#
        );
        assert_eq!((kind_of(&json), has_members(&json)), (Some(Kind::SortedSet), true));
        head.body = Body::Large(Large { count: 500, ..Large::default() });
        assert_eq!(of_head(&head), br#"{"type":"zset","version":9,"count":500}"#);
        assert!(!has_members(&of_head(&head)));
    }
}
