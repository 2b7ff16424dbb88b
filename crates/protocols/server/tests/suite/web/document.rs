//! The methods of a service in the OpenAPI document.

use boon::{Compiler, Schemas};
use serde_json::{Value, json};

use super::{PUT, secure, start};

fn fits(document: &Value, schema: &str, value: &Value) -> bool {
    let (mut compiler, mut schemas) = (Compiler::new(), Schemas::new());
    compiler.enable_format_assertions();
    compiler.add_resource("file:///document.json", document.clone()).expect("a valid URL");
    let url = format!("file:///document.json#/components/schemas/{schema}");
    let schema = compiler.compile(&url, &mut schemas).expect("a valid schema");
    schemas.validate(value, schema).is_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_schemas_accept_what_a_node_reads_and_writes_and_reject_other_forms() {
    let server = start().await;
    let document = server.get("/openapi.json?service=notes.v1.Notes").await.ok();
    let content = json!({
        "text": "t", "blob": "AP8=", "small": -1, "count": u32::MAX, "large": "-5",
        "huge": u64::MAX.to_string(), "ratios": [0.5, "NaN", "-Infinity"], "colors": ["RED", 7],
        "children": { "-1": { "maybe": 1.5 } }, "yes": false, "remark": "",
        "at": "2024-01-02T03:04:05.678Z", "took": "-1.500s", "mask": "a.bC,d",
        "members": { "a": [null] }, "list": [1, "x"], "anything": null, "wrapped": "9",
        "packed": { "@type": "type.googleapis.com/notes.v1.Stored", "name": "n" }, "nothing": {},
    });
    for request in [json!({ "name": "a" }), json!({ "name": "a", "content": content })] {
        let response = server.post(PUT, &request).await.ok();
        assert!(fits(&document, "notes.v1.Note", &request), "{request}");
        assert!(fits(&document, "notes.v1.Stored", &response), "{response}");
    }
    let stored = server.post("/notes.v1.Notes/Get", &json!({ "name": "a" })).await.ok();
    for (name, _) in content.as_object().expect("an object") {
        assert!(stored["content"].get(name).is_some(), "{name}");
        let wrong = json!({ name: 0.5 });
        assert_eq!(fits(&document, "notes.v1.Content", &wrong), name == "anything", "{name}");
    }
    for wrong in [json!({ "huge": "-1" }), json!({ "large": 5 }), json!({ "colors": ["BLUE"] })] {
        assert!(!fits(&document, "notes.v1.Content", &wrong), "{wrong}");
    }
    assert!(!fits(&document, "notes.v1.Stored", &json!({})), "a response has its default values");
    let refused = server.post("/notes.v1.Notes/Get", &json!({ "name": "b" })).await.json();
    for (name, _) in refused.as_object().expect("an object") {
        assert!(document["components"]["schemas"]["Problem"]["properties"][name].is_object());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn public_methods_are_described_to_signed_in_users() {
    let server = start().await;
    let bearer = format!("Bearer {}", secure(&server.node).await);
    server.get("/openapi.json").await.problem(401, "unauthenticated");
    let get = async |path| server.send("GET", path, &[("authorization", &bearer)], b"").await;
    let mistyped = get("/openapi.json?service=Notes").await;
    assert!(mistyped.problem(400, "invalid-argument").contains("notes.v1.Notes"));

    for path in ["/openapi.json", "/openapi.json?service=notes.v1.Notes"] {
        let response = get(path).await;
        let (document, text) = (response.ok(), response.text());
        assert_eq!(document["paths"]["/v1/tables"].is_object(), !path.contains('?'));
        for rest in text.split(r##""$ref":"#"##).skip(1) {
            let (target, _) = rest.split_once('"').expect("a string");
            assert!(document.pointer(target).is_some_and(Value::is_object), "{target}");
        }
        for hidden in ["Purge", "v1.Secret", "A secret method"] {
            assert!(!text.contains(hidden), "{hidden}");
        }
        for comment in ["Stores notes.", "The key.", "each JSON form", "`RED`: Urgent", "`yes`, `"]
        {
            assert!(text.contains(comment), "{comment}");
        }
        for (method, part, expected) in [
            ("Put", "post/description", r"Stores a note.\n\nRequires the permission `write`"),
            ("Put", "post/parameters", "IdempotencyKey"),
            ("Get", "post/parameters", "Consistency"),
            ("Load", "post/requestBody", "x-ndjson"),
            ("Load", "post/deprecated", "true"),
            ("Watch", "post/responses/200", "x-ndjson"),
            ("Watch", "get/responses/200/content", "text/event-stream"),
            ("Watch", "get/parameters", "isPinned"),
        ] {
            let found = document.pointer(&format!("/paths/~1notes.v1.Notes~1{method}/{part}"));
            assert!(found.is_some_and(|it| it.to_string().contains(expected)), "{method} {part}");
        }
        assert!(document["paths"][PUT].get("get").is_none());
    }
}
