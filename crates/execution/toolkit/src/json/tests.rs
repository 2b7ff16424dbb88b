//! The errors of JSON requests, and the fields of JSON responses.

use prost_reflect::DescriptorPool;
use serde_json::{Value, json};

use super::*;

/// Encodes the descriptors of the package `test` with these messages.
pub(crate) fn descriptors(messages: Value) -> Vec<u8> {
    let file =
        json!({ "name": "t", "package": "test", "syntax": "proto3", "messageType": messages });
    let set = DescriptorPool::global().get_message_by_name("google.protobuf.FileDescriptorSet");
    let set = DynamicMessage::deserialize(set.expect("is built in"), json!({ "file": [file] }));
    let encoded = set.expect("a descriptor set").encode_to_vec();
    DescriptorPool::decode(encoded.as_slice()).expect("valid descriptors");
    encoded
}

fn order() -> MessageDescriptor {
    let encoded = descriptors(json!([{
        "name": "Order",
        "field": [
            { "name": "size", "number": 1, "type": "TYPE_INT32" },
            { "name": "lines", "number": 2, "typeName": "Order", "label": "LABEL_REPEATED" },
            { "name": "gift", "number": 3, "typeName": "Order" },
            { "name": "tier", "number": 4, "typeName": "Tier", "oneofIndex": 0 },
            { "name": "n", "number": 5, "type": "TYPE_INT32", "oneofIndex": 1, "proto3Optional": true },
        ],
        "oneofDecl": [{ "name": "choice" }, { "name": "_n" }],
        "enumType": [{ "name": "Tier", "value": [{ "name": "BASIC", "number": 0 }] }],
    }]));
    let pool = DescriptorPool::decode(encoded.as_slice()).expect("valid descriptors");
    pool.get_message_by_name("test.Order").expect("exists")
}

#[test]
fn an_error_names_the_path_of_its_field() {
    for (body, start) in [
        (r#"{"size":"big"}"#, "size: "),
        (r#"{"new":1,"lines":[{},{"gift":{"size":1e30}}]}"#, "lines[1].gift.size: "),
        (r#"{} {"lines":7}"#, "lines: "),
        (r#"{"lines":[{"tier":"GLOD"}]}"#, "lines[0].tier: tier cannot be"),
        ("{", "EOF"),
        ("7", "invalid type"),
    ] {
        let error = read(&order(), body.as_bytes(), read_all).expect_err(body);
        let JsonError::Request { reason, .. } = error else { panic!("{error}") };
        assert!(reason.starts_with(start), "{body}: {reason}");
    }
}

#[test]
fn a_response_has_default_values_but_omits_unset_fields_that_have_presence() {
    let set = r#"{"size":0,"lines":[],"gift":{"size":0,"lines":[]},"tier":"BASIC","n":0}"#;
    for (given, expected) in [("{}", r#"{"size":0,"lines":[]}"#), (set, set)] {
        let encoded = read(&order(), given.as_bytes(), read_one).expect("is valid");
        assert_eq!(write(order(), encoded).expect("JSON"), expected);
    }
}
