//! Checks REST responses against `/openapi.json`. [`Answer::read_checked`] calls this for every
//! response that a test receives.

use std::collections::{BTreeMap, HashMap};
use std::sync::LazyLock;

use boon::{Compiler, Draft, SchemaIndex, Schemas};
use breccia_server::http::openapi_document;
use serde_json::{Value, json};

use crate::support::Answer;

/// The name under which the compiler knows the document. Nothing is loaded from it.
const URL: &str = "file:///openapi.json";
/// How much of a body a failure prints.
const BODY_CHARS_SHOWN: usize = 4_000;

static DOCUMENT: LazyLock<Document> = LazyLock::new(Document::load);

struct Document {
    schemas: Schemas,
    operations: Vec<Operation>,
}

struct Operation {
    method: String,
    template: String,
    /// The schemas by status (or `default`) and media type.
    responses: BTreeMap<String, BTreeMap<String, SchemaIndex>>,
}

/// Checks the response to a request. A request that matches no operation passes: the unit tests of
/// the router ensure that the document has every route.
pub(crate) fn check(method: &str, target: &str, answer: &Answer) -> Result<(), String> {
    let path = target.split_once('?').map_or(target, |(path, _)| path);
    let found = DOCUMENT.operations.iter().find(|operation| operation.matches(method, path));
    let Some(operation) = found else { return Ok(()) };
    operation.check(&DOCUMENT.schemas, answer).map_err(|reason| {
        let (template, status) = (&operation.template, answer.status);
        let body = String::from_utf8_lossy(&answer.body);
        let body: String = body.chars().take(BODY_CHARS_SHOWN).collect();
        format!(
            "response {status} to {method} {template} differs from openapi.json: {reason}\n\
             body: {body}"
        )
    })
}

impl Document {
    fn load() -> Self {
        let mut document = openapi_document().expect("a document");
        forbid_undeclared_members(&mut document);
        let mut compiler = Compiler::new();
        compiler.set_default_draft(Draft::V2020_12);
        compiler.add_resource(URL, document.clone()).expect("a valid URL");
        let mut schemas = Schemas::new();
        let mut compile = |pointer: &str| {
            let compiled = compiler.compile(&format!("{URL}#{pointer}"), &mut schemas);
            compiled.unwrap_or_else(|error| panic!("invalid schema at {pointer}: {error:#}"))
        };
        let mut operations = Vec::new();
        for template in keys(&document, "/paths") {
            let item = format!("/paths/{}", escape(&template));
            for method in keys(&document, &item).into_iter().filter(|key| key != "parameters") {
                let pointer = format!("{item}/{method}/responses");
                operations.push(Operation {
                    method: method.to_uppercase(),
                    template: template.clone(),
                    responses: compile_responses(&document, &pointer, &mut compile),
                });
            }
        }
        Self { schemas, operations }
    }
}

/// Closes every object schema that lists its members. The published document leaves responses open,
/// so that clients accept members that a later version adds.
fn forbid_undeclared_members(value: &mut Value) {
    match value {
        Value::Object(members) => {
            members.values_mut().for_each(forbid_undeclared_members);
            let is_object = members.get("type").and_then(Value::as_str) == Some("object");
            if is_object && members.contains_key("properties") {
                members.entry("additionalProperties").or_insert(Value::Bool(false));
            }
        }
        Value::Array(items) => items.iter_mut().for_each(forbid_undeclared_members),
        _ => {}
    }
}

fn compile_responses(
    document: &Value,
    pointer: &str,
    compile: &mut impl FnMut(&str) -> SchemaIndex,
) -> BTreeMap<String, BTreeMap<String, SchemaIndex>> {
    let mut responses = BTreeMap::new();
    for status in keys(document, pointer) {
        let inline = format!("{pointer}/{status}");
        let reference = document.pointer(&format!("{inline}/$ref")).and_then(Value::as_str);
        let response = reference.unwrap_or(inline.as_str()).trim_start_matches('#');
        let mut by_media_type = BTreeMap::new();
        for media_type in keys(document, &format!("{response}/content")) {
            let schema = compile(&format!("{response}/content/{}/schema", escape(&media_type)));
            by_media_type.insert(media_type, schema);
        }
        responses.insert(status, by_media_type);
    }
    responses
}

/// The keys of the object at a JSON pointer.
fn keys(document: &Value, pointer: &str) -> Vec<String> {
    let object = document.pointer(pointer).and_then(Value::as_object);
    object.unwrap_or_else(|| panic!("no object at {pointer}")).keys().cloned().collect()
}

/// Escapes a key for a JSON pointer.
fn escape(key: &str) -> String {
    key.replace('~', "~0").replace('/', "~1")
}

impl Operation {
    fn matches(&self, method: &str, path: &str) -> bool {
        let (wanted, given) = (self.template.split('/'), path.split('/'));
        let fits = |(wanted, given): (&str, &str)| {
            if wanted.starts_with('{') { !given.is_empty() } else { wanted == given }
        };
        self.method == method
            && wanted.clone().count() == given.clone().count()
            && wanted.zip(given).all(fits)
    }

    fn check(&self, schemas: &Schemas, answer: &Answer) -> Result<(), String> {
        // `default` describes errors, so it does not excuse an undocumented success.
        let default = self.responses.get("default").filter(|_| answer.status >= 400);
        let Some(response) = self.responses.get(&answer.status.to_string()).or(default) else {
            return Err("the status is not documented".to_owned());
        };
        if response.is_empty() && answer.body.is_empty() {
            return Ok(());
        }
        let content_type = answer.headers.get("content-type").map_or("", String::as_str);
        let media_type = content_type.split(';').next().unwrap_or_default().trim();
        let Some(&schema) = response.get(media_type) else {
            return Err(format!("the media type {media_type:?} is not documented"));
        };
        match media_type {
            "application/json" | "application/problem+json" => {
                validate(schemas, schema, &answer.body)
            }
            "application/x-ndjson" => {
                answer.text().lines().enumerate().try_for_each(|(index, line)| {
                    validate(schemas, schema, line.as_bytes())
                        .map_err(|reason| format!("line {} ({line}): {reason}", index + 1))
                })
            }
            // Text and bytes have no structure that a schema could describe.
            _ => Ok(()),
        }
    }
}

fn validate(schemas: &Schemas, schema: SchemaIndex, text: &[u8]) -> Result<(), String> {
    let value: Value =
        serde_json::from_slice(text).map_err(|error| format!("invalid JSON: {error}"))?;
    schemas.validate(&value, schema).map_err(|error| format!("{error:#}"))
}

#[test]
fn a_response_that_differs_from_the_document_is_rejected() {
    let (json, lines) = ("application/json", "application/x-ndjson");
    let scan = |status: u16, content_type: &str, body: String| {
        let headers = HashMap::from([("content-type".to_owned(), content_type.to_owned())]);
        let answer = Answer { status, headers, body: body.into_bytes() };
        check("GET", "/v1/tables/t/rows?limit=2", &answer)
    };
    let page = |row: &Value| json!({ "rows": [row] }).to_string();
    let row = json!({ "key": "k", "value": { "base64": "/w==" } });
    assert_eq!(scan(200, json, page(&row)), Ok(()));
    assert_eq!(scan(200, lines, format!("{row}\n{row}\n")), Ok(()));

    let undeclared = json!({ "key": "k", "value": "v", "color": "red" });
    let mistyped = json!({ "key": "k", "value": "v", "version_micros": "now" });
    for (status, content_type, body, reason) in [
        (200, json, page(&undeclared), "additionalProperties 'color' not allowed"),
        (200, json, page(&mistyped), "want integer, but got string"),
        (200, json, page(&json!({ "key": "k" })), "missing properties 'value'"),
        (200, json, "{".to_owned(), "invalid JSON"),
        (200, lines, format!("{row}\n{undeclared}\n"), "line 2"),
        (200, "text/csv", "k,v".to_owned(), "the media type \"text/csv\" is not documented"),
        (201, json, page(&row), "the status is not documented"),
        (401, "application/problem+json", "{}".to_owned(), "missing properties"),
        (503, "application/problem+json", "{}".to_owned(), "missing properties"),
    ] {
        let failure = scan(status, content_type, body.clone()).expect_err(reason);
        for part in ["GET /v1/tables/{table}/rows ", reason, body.as_str()] {
            assert!(failure.contains(part), "{part} is not in: {failure}");
        }
    }
}
