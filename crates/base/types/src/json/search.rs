//! Finds the value at a path in a JSON document.

use super::{Malformed, Scanner, Value};

/// Finds the value at a path of member names and array indexes. If several members have the same
/// name, the last one wins. Returns `None` if there is no such value.
///
/// # Errors
/// [`Malformed`] if any part of the document is not valid JSON.
pub fn find<'j>(json: &'j [u8], path: &[String]) -> Result<Option<Value<'j>>, Malformed> {
    let mut json = Scanner::new(json)?;
    let found = walk(&mut json, path)?;
    json.end()?;
    Ok(found)
}

fn walk<'j>(json: &mut Scanner<'j>, path: &[String]) -> Result<Option<Value<'j>>, Malformed> {
    let Some((step, path)) = path.split_first() else { return json.value().map(Some) };
    let mut found = None;
    match json.peek() {
        Some(b'{') => {
            let mut members = json.open_object()?;
            while let Some(name) = json.next_name(&mut members)? {
                if name.is(step)? {
                    found = walk(json, path)?;
                } else {
                    json.skip()?;
                }
            }
        }
        Some(b'[') => {
            let position: Option<usize> = step.parse().ok();
            let mut items = json.open_array()?;
            let mut at = 0;
            while json.has_next(&mut items)? {
                if Some(at) == position {
                    found = walk(json, path)?;
                } else {
                    json.skip()?;
                }
                at += 1;
            }
        }
        _ => json.skip()?,
    }
    Ok(found)
}

/// Returns the last member with this name, as `json_text` does.
///
/// # Errors
/// The text is not a JSON object.
pub fn member<'j>(object: &'j str, wanted: &str) -> Result<Option<&'j str>, Malformed> {
    let mut json = Scanner::new(object.as_bytes())?;
    let mut rest = json.open_object()?;
    let mut found = None;
    while let Some(name) = json.next_name(&mut rest)? {
        let value = json.raw()?;
        if name.is(wanted)? {
            found = Some(value);
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What is there, as text.
    fn at(json: &[u8], path: &[&str]) -> Option<String> {
        let path: Vec<String> = path.iter().map(|step| (*step).to_owned()).collect();
        Some(match find(json, &path).unwrap()? {
            Value::Null => "null".to_owned(),
            Value::Boolean(value) => value.to_string(),
            Value::Number(number) => number.canonical().unwrap().into_owned(),
            Value::Text(text) => format!("{:?}", text.unescaped().unwrap()),
            Value::Array => "[]".to_owned(),
            Value::Object => "{}".to_owned(),
        })
    }

    #[test]
    fn a_value_is_found_wherever_the_path_leads() {
        let json = br#"{"a": {"b": [1, {"c": "x\ty"}]}, "n": null, "t": true, "f": -2.50,
            "u": 18446744073709551615, "v": 18446744073709551616, "a.b": 1e3, "o": {},
            "twice": 1, "twice": 2, "\u0065sc": 5.0}"#;
        for (path, wanted) in [
            (&["a", "b", "0"][..], Some("1")),
            (&["a", "b", "1", "c"], Some("\"x\\ty\"")),
            (&["a", "b"], Some("[]")),
            (&["a", "b", "2"], None),
            (&["a", "b", "x"], None),
            (&["n"], Some("null")),
            (&["n", "x"], None),
            (&["t"], Some("true")),
            (&["f"], Some("-2.5")),
            (&["f", "x"], None),
            (&["u"], Some("18446744073709551615")),
            (&["v"], Some("18446744073709552000")),
            (&["a.b"], Some("1000")),
            (&["o"], Some("{}")),
            (&["o", "x"], None),
            (&["twice"], Some("2")),
            (&["esc"], Some("5")),
            (&["none"], None),
        ] {
            assert_eq!(at(json, path).as_deref(), wanted, "{path:?}");
        }
    }

    #[test]
    fn what_is_no_json_is_said_to_be_none_even_behind_what_was_looked_for() {
        for json in [&b""[..], b"{", b"nul", b"{\"a\": 1} x", b"{\"a\": 1,}", b"\xff"] {
            assert_eq!(find(json, &["a".to_owned()]), Err(Malformed), "{json:?}");
        }
    }
}
