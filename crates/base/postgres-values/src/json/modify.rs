//! Functions and operators that return a changed JSON value.
//!
//! Most write a draft with surplus commas and repeated keys, which the canonical form removes.

use super::access::{argument, parse_index};
use super::build::write_string;
use super::compare::listed_keys;
use super::scan::{Json, Kind, Scanner};
use super::{BOOL, INT4, JSON, JSONB, TEXT, TEXTS, from_valid};
use crate::limits::Effort;
use crate::strings::append;
use crate::{Call, Error, Result, Routine, SqlState, Type, Value};

pub(super) const ROUTINES: &[Routine] = &[
    Routine::scalar("||", &[JSONB, JSONB], JSONB, concatenate),
    Routine::scalar("-", &[JSONB, TEXT], JSONB, remove_keys),
    Routine::scalar("-", &[JSONB, TEXTS], JSONB, remove_keys),
    Routine::scalar("-", &[JSONB, INT4], JSONB, remove_element),
    Routine::scalar("#-", &[JSONB, TEXTS], JSONB, |call| edit(call, call.array(1)?, Edit::Remove)),
    Routine::scalar("jsonb_set", &[JSONB, TEXTS, JSONB], JSONB, set),
    Routine::scalar("jsonb_set", &[JSONB, TEXTS, JSONB, BOOL], JSONB, set),
    Routine::scalar("jsonb_insert", &[JSONB, TEXTS, JSONB], JSONB, insert),
    Routine::scalar("jsonb_insert", &[JSONB, TEXTS, JSONB, BOOL], JSONB, insert),
    Routine::scalar("json_strip_nulls", &[JSON], JSON, strip_nulls),
    Routine::scalar("jsonb_strip_nulls", &[JSONB], JSONB, strip_nulls),
    Routine::scalar("jsonb_pretty", &[JSONB], TEXT, pretty),
];

fn concatenate(call: &Call<'_>) -> Result<Value> {
    let sides = [argument(call, 0)?, argument(call, 1)?];
    let are_objects = sides.iter().all(|side| side.kind() == Kind::Object);
    let [left, right] =
        sides.map(
            |side| if are_objects || side.kind() == Kind::Array { side.inner() } else { side.text },
        );
    let draft =
        if are_objects { format!("{{{left},{right}}}") } else { format!("[{left},{right}]") };
    from_valid(&draft, Type::JSONB)
}

fn container<'a>(call: &Call<'a>) -> Result<Json<'a>> {
    let json = argument(call, 0)?;
    if json.is_scalar() {
        Err(Error::invalid_parameter("cannot modify a JSON scalar"))
    } else {
        Ok(json)
    }
}

fn remove_keys(call: &Call<'_>) -> Result<Value> {
    let json = container(call)?;
    let keys = listed_keys(call)?;
    let mut draft = String::new();
    if json.kind() == Kind::Object {
        for member in json.members() {
            if !keys.contains(&member.key.string()?) {
                draft.extend([member.key.text, ":", member.value.text, ","]);
            }
        }
        return from_valid(&format!("{{{draft}}}"), Type::JSONB);
    }
    for element in json.elements() {
        if element.kind() != Kind::String || !keys.contains(&element.string()?) {
            draft.extend([element.text, ","]);
        }
    }
    from_valid(&format!("[{draft}]"), Type::JSONB)
}

fn remove_element(call: &Call<'_>) -> Result<Value> {
    argument(call, 0)?.require(Kind::Array)?;
    edit(call, &[call.int(1)?.to_string().into()], Edit::Remove)
}

fn set(call: &Call<'_>) -> Result<Value> {
    let may_create = call.values.get(3).map_or(Ok(true), Value::bool)?;
    edit(call, call.array(1)?, if may_create { Edit::Set } else { Edit::Replace })
}

fn insert(call: &Call<'_>) -> Result<Value> {
    let is_after = call.values.get(3).map_or(Ok(false), Value::bool)?;
    edit(call, call.array(1)?, if is_after { Edit::InsertAfter } else { Edit::InsertBefore })
}

/// The change at the end of a path.
#[derive(Clone, Copy)]
enum Edit {
    Remove,
    Replace,
    Set,
    InsertBefore,
    InsertAfter,
}

impl Edit {
    fn may_create(self) -> bool {
        !matches!(self, Self::Remove | Self::Replace)
    }
}

fn edit(call: &Call<'_>, path: &[Value], edit: Edit) -> Result<Value> {
    let json = container(call)?;
    if json.inner().is_empty() && !edit.may_create() {
        return Ok(json.text.into());
    }
    let mut editor = Editor {
        edit,
        new: call.values.get(2).map_or(Ok(""), Value::text)?,
        draft: String::new(),
        effort: Effort::new("the JSON path", json.text.len()),
    };
    editor.value(json, path)?;
    from_valid(&editor.draft, Type::JSONB)
}

struct Editor<'a> {
    edit: Edit,
    new: &'a str,
    draft: String,
    effort: Effort,
}

impl Editor<'_> {
    fn value(&mut self, json: Json<'_>, path: &[Value]) -> Result<()> {
        self.effort.spend(json.text.len())?;
        match (path, json.kind()) {
            ([Value::Null, ..], _) => {
                return Err(Error::new(SqlState::NULL_VALUE_NOT_ALLOWED, "a path element is null"));
            }
            ([step, rest @ ..], Kind::Object) => self.object(json, step.text()?, rest)?,
            ([step, rest @ ..], Kind::Array) => self.array(json, step.text()?, rest)?,
            _ => self.write(&[json.text]),
        }
        Ok(())
    }

    fn object(&mut self, json: Json<'_>, step: &str, rest: &[Value]) -> Result<()> {
        self.draft.push('{');
        if rest.is_empty() && self.edit.may_create() {
            write_string(step, &mut self.draft)?;
            self.write(&[self.new]);
        }
        for member in json.members() {
            match self.edit {
                _ if member.key.string()? != step => {
                    self.write(&[member.key.text, member.value.text])
                }
                _ if !rest.is_empty() => {
                    self.write(&[member.key.text]);
                    self.value(member.value, rest)?;
                }
                Edit::Remove | Edit::Set => {}
                Edit::Replace => self.write(&[member.key.text, self.new]),
                Edit::InsertBefore | Edit::InsertAfter => {
                    return Err(Error::invalid_parameter("cannot replace existing key"));
                }
            }
        }
        append(&mut self.draft, "}")
    }

    fn array(&mut self, json: Json<'_>, step: &str, rest: &[Value]) -> Result<()> {
        let target =
            json.position(parse_index(step).ok_or_else(|| Error::invalid_text(Type::INT4, step))?);
        let may_create = rest.is_empty() && self.edit.may_create();
        self.draft.push('[');
        if may_create && target.is_none() {
            self.write(&[self.new]);
        }
        let mut length = 0;
        for element in json.elements() {
            match self.edit {
                _ if target != Some(length) => self.write(&[element.text]),
                _ if !rest.is_empty() => self.value(element, rest)?,
                Edit::Remove => {}
                Edit::Replace | Edit::Set => self.write(&[self.new]),
                Edit::InsertBefore => self.write(&[self.new, element.text]),
                Edit::InsertAfter => self.write(&[element.text, self.new]),
            }
            length += 1;
        }
        if may_create && target >= Some(length) {
            self.write(&[self.new]);
        }
        append(&mut self.draft, "]")
    }

    fn write(&mut self, values: &[&str]) {
        for value in values {
            self.draft.extend([value, ","]);
        }
    }
}

fn strip_nulls(call: &Call<'_>) -> Result<Value> {
    let mut scanner = Scanner::new(call.text(0)?);
    let mut output = String::new();
    while let Some(token) = scanner.token() {
        if scanner.is_after_key() && scanner.peek() == Some("null") {
            scanner.token();
            continue;
        }
        if !(output.is_empty() || output.ends_with(['[', '{', ':']) || matches!(token, "]" | "}")) {
            output.push(',');
        }
        if token.contains('\\') {
            write_string(&Json::new(token).string()?, &mut output)?;
        } else {
            output.push_str(token);
        }
        output.extend(scanner.is_after_key().then_some(':'));
    }
    from_valid(&output, call.result)
}

fn pretty(call: &Call<'_>) -> Result<Value> {
    let mut scanner = Scanner::new(call.text(0)?);
    let mut output = String::new();
    let mut depth = 0_usize;
    while let Some(token) = scanner.token() {
        let is_closing = matches!(token, "]" | "}");
        depth = depth.saturating_sub(is_closing.into());
        if !output.is_empty() && !output.ends_with(' ') {
            let comma = if is_closing || output.ends_with(['[', '{']) { "" } else { "," };
            output.extend([comma, "\n", &"    ".repeat(depth)]);
        }
        append(&mut output, token)?;
        output.extend(scanner.is_after_key().then_some(": "));
        depth += usize::from(matches!(token, "[" | "{"));
    }
    Ok(output.into())
}
