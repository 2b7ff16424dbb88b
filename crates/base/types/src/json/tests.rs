use proptest::prelude::*;
use serde_json::Value as Document;

use super::*;

/// Makes the document that a reader of it would.
fn document(json: &mut Scanner<'_>) -> Result<Document, Malformed> {
    match json.peek() {
        Some(b'{') => {
            let mut object = serde_json::Map::new();
            let mut rest = json.open_object()?;
            while let Some(name) = json.next_name(&mut rest)? {
                object.insert(name.unescaped()?.into_owned(), document(json)?);
            }
            Ok(Document::Object(object))
        }
        Some(b'[') => {
            let mut array = Vec::new();
            let mut rest = json.open_array()?;
            while json.has_next(&mut rest)? {
                array.push(document(json)?);
            }
            Ok(Document::Array(array))
        }
        _ => Ok(match json.value()? {
            Value::Null => Document::Null,
            Value::Boolean(value) => value.into(),
            Value::Text(text) => text.unescaped()?.into_owned().into(),
            Value::Number(number) => {
                let text = number.text();
                let integer = || {
                    let unsigned = || text.parse().map(u64::into).ok();
                    text.parse().map(i64::into).ok().or_else(unsigned)
                };
                // serde_json takes it for a float, to keep the sign.
                let integer = if text == "-0" { None } else { integer() };
                integer.or_else(|| number.as_f64().map(Document::from)).ok_or(Malformed)?
            }
            Value::Array | Value::Object => return Err(Malformed),
        }),
    }
}

fn read(json: &[u8]) -> Result<Document, Malformed> {
    let mut scanner = Scanner::new(json)?;
    let document = document(&mut scanner)?;
    scanner.end()?;
    Ok(document)
}

/// That it is JSON; escaped surrogates are only looked at by those who ask for the text.
fn pass(json: &[u8]) -> Result<(), Malformed> {
    let mut scanner = Scanner::new(json)?;
    scanner.value()?;
    scanner.end()
}

#[track_caller]
fn same_as_serde_json(json: &[u8]) {
    let theirs = serde_json::from_slice::<Document>(json);
    let ours = read(json);
    let said = || format!("{:?}: {ours:?}, {theirs:?}", String::from_utf8_lossy(json));
    match (&ours, &theirs) {
        (Ok(ours), Ok(theirs)) => assert!(same(ours, theirs), "{}", said()),
        _ => assert_eq!(ours.is_ok(), theirs.is_ok(), "{}", said()),
    }
    if theirs.is_ok() {
        assert_eq!(pass(json), Ok(()), "{}", said());
    }
}

/// Alike, but for the last bit of a float, which `serde_json` may get wrong.
fn same(left: &Document, right: &Document) -> bool {
    match (left, right) {
        (Document::Number(left), Document::Number(right)) if left != right => {
            let (left, right) = (left.as_f64().unwrap(), right.as_f64().unwrap());
            (left - right).abs() <= f64::EPSILON * left.abs()
        }
        (Document::Array(left), Document::Array(right)) => {
            left.len() == right.len() && left.iter().zip(right).all(|(l, r)| same(l, r))
        }
        (Document::Object(left), Document::Object(right)) => {
            left.len() == right.len()
                && left.iter().zip(right).all(|(l, r)| l.0 == r.0 && same(l.1, r.1))
        }
        _ => left == right,
    }
}

/// JSON, and what is nearly so.
const TEXTS: &[&str] = &[
    "",
    " ",
    "{",
    "}",
    "[",
    "]",
    "{}",
    "[]",
    " { } ",
    "[ ]",
    "nul",
    "null",
    " true ",
    "falsey",
    "0",
    "-0",
    "00",
    "01",
    "-",
    "1.",
    ".1",
    "1.5",
    "1e",
    "1e+",
    "1e+5",
    "1E-5",
    "-1.25e3",
    "1e999",
    "18446744073709551615",
    "18446744073709551616",
    "-9223372036854775808",
    "-9223372036854775809",
    "+1",
    "1 2",
    "[1,]",
    "[,1]",
    "[1 2]",
    "[1,,2]",
    "{\"a\"}",
    "{\"a\":}",
    "{\"a\":1,}",
    "{,}",
    "{\"a\":1 \"b\":2}",
    "{a:1}",
    "{\"a\":1,\"a\":2}",
    "{\"a\" : [1, {\"b\": null}] , \"c\": \"d\"}",
    "\"",
    "\"a",
    "\"abcdefg",
    "\"abcdefgh",
    "\"abcdefgh\"",
    "\"abcdefghi\"",
    "\"a\\\"b\"",
    "\"\\u00e9\\n\"",
    "\"\\u00g0\"",
    "\"\\u12",
    "\"\\x\"",
    "\"\\",
    "\"\\ud83d\\ude00\"",
    "\"\\ud83d\"",
    "\"tab\tin it, long enough\"",
    "\"\u{7f}é€😀 and more of it\"",
    "\u{feff}1",
    "1\u{a0}",
    "[1]]",
    "{\"a\":{}}}",
];

#[test]
fn what_is_json_and_what_is_none_is_agreed_upon_with_another_reader() {
    for json in TEXTS {
        same_as_serde_json(json.as_bytes());
    }
    for json in [&b"\xff"[..], b"\"\xff\"", b"\"abcdefgh\xc3\"", b"\"\0\"", b"1\0"] {
        same_as_serde_json(json);
    }
}

#[test]
fn nesting_is_bounded() {
    let nested = |depth: usize| "[".repeat(depth) + &"]".repeat(depth);
    assert_eq!(pass(nested(DEPTH_MAX).as_bytes()), Ok(()));
    for depth in [DEPTH_MAX + 1, 100_000] {
        assert_eq!(pass(nested(depth).as_bytes()), Err(Malformed));
        assert!(explain::<Document>(nested(depth).as_bytes()).contains("recursion limit"));
    }
    // What is closed does not count.
    let wide = format!("[{}]", vec!["{}"; 1000].join(","));
    assert_eq!(pass(wide.as_bytes()), Ok(()));
}

#[test]
fn a_value_is_given_as_it_is_written() {
    let mut json = Scanner::new(br#" { "a" : [1, {"b":2} ] ,"c":"d" }"#).unwrap();
    let mut rest = json.open_object().unwrap();
    assert_eq!(json.next_name(&mut rest).unwrap().unwrap().unescaped().unwrap(), "a");
    assert_eq!(json.raw(), Ok("[1, {\"b\":2} ]"));
    assert!(json.next_name(&mut rest).unwrap().is_some());
    assert_eq!(json.raw(), Ok("\"d\""));
    assert_eq!(json.next_name(&mut rest), Ok(None));
    assert_eq!(json.end(), Ok(()));
}

fn documents() -> impl Strategy<Value = Document> {
    let leaf = prop_oneof![
        Just(Document::Null),
        any::<bool>().prop_map(Document::from),
        any::<i64>().prop_map(Document::from),
        any::<u64>().prop_map(Document::from),
        any::<f64>().prop_map(Document::from),
        any::<String>().prop_map(Document::from),
    ];
    leaf.prop_recursive(4, 40, 6, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..6).prop_map(Document::from),
            prop::collection::btree_map(any::<String>(), inner, 0..6)
                .prop_map(|members| Document::Object(members.into_iter().collect())),
        ]
    })
}

proptest! {
    #[test]
    fn any_document_is_read_as_it_was_written(document in documents()) {
        let json = serde_json::to_vec(&document).unwrap();
        prop_assert!(same(&read(&json).unwrap(), &document));
        let json = serde_json::to_vec_pretty(&document).unwrap();
        prop_assert!(same(&read(&json).unwrap(), &document));
    }

    #[test]
    fn a_damaged_document_is_refused_when_another_reader_refuses_it(
        document in documents(),
        damage in prop::collection::vec(
            (any::<prop::sample::Index>(), prop::sample::select(&b"\"\\{}[],:0-.eEu tn\xff\x00"[..])),
            1..4,
        ),
    ) {
        let mut json = serde_json::to_vec(&document).unwrap();
        for (at, byte) in damage {
            *at.get_mut(&mut json) = byte;
        }
        same_as_serde_json(&json);
    }
}

/// The names and values of an object, read with what others had.
fn members(json: &[u8], layout: &mut Layout<char>) -> Result<Vec<(char, String)>, Malformed> {
    let first = |name: Text<'_>| Ok(name.unescaped()?.chars().next().unwrap_or('-'));
    let mut json = Scanner::new(json)?;
    let mut rest = json.open_object()?;
    let mut found = Vec::new();
    while let Some(name) = json.next_member(&mut rest, found.len(), layout, first)? {
        found.push((name, json.raw()?.to_owned()));
    }
    json.end()?;
    Ok(found)
}

/// Objects of a few members each, some with blanks, long names or an end too early.
fn objects() -> impl Strategy<Value = Vec<String>> {
    let member = prop_oneof!["[abc]", "[ab]{15,20}", "", "a\u{e9}"];
    let members = prop::collection::vec((member, " ?", "[0-9]{1,3}|\"x\""), 0..6);
    let object = (members, " ?", 0..40_usize).prop_map(|(members, blank, cut)| {
        let members =
            members.iter().map(|(name, blank, value)| format!("\"{name}\":{blank}{value}"));
        let whole = format!("{{{}{blank}}}", members.collect::<Vec<_>>().join(","));
        match whole.char_indices().nth(cut) {
            Some((at, _)) if cut % 5 == 1 => whole[..at].to_owned(),
            _ => whole,
        }
    });
    prop::collection::vec(object, 1..8)
}

proptest! {
    #[test]
    fn what_other_objects_had_changes_nothing(objects in objects()) {
        let mut layout = Layout::default();
        for json in objects.iter().chain(&objects) {
            let alone = members(json.as_bytes(), &mut Layout::default());
            prop_assert_eq!(alone.is_ok(), serde_json::from_str::<Document>(json).is_ok());
            prop_assert_eq!(members(json.as_bytes(), &mut layout), alone, "{}", json);
        }
    }
}

#[test]
fn a_byte_that_is_no_utf_8_is_found_at_any_place_of_any_length() {
    for length in 1..70 {
        for at in 0..length {
            let mut json = vec![b'1'; length];
            assert!(Scanner::new(&json).is_ok());
            json[at] = 0x80;
            assert!(Scanner::new(&json).is_err(), "{at} of {length}");
        }
    }
}
