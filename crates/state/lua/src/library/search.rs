//! The string functions that search for a pattern.

use std::ops::Range;

use rilua::vm::state::LuaState;
use rilua::{LuaResult, Val, runtime_error};

use super::format::take_while;
use super::pattern::{self, Capture, Match, Syntax};
use super::string::resolve;
use crate::frame::{self, StringRef};
use crate::meter::{self, Buffer};
use crate::{dialect, number, tables};

pub(super) fn find(lua: &mut LuaState) -> LuaResult<u32> {
    if !dialect::is_legacy() {
        frame::string(lua, 1)?;
    }
    let pattern = frame::owned_string(lua, 2)?;
    let is_plain = frame::argument(lua, 4).is_truthy()
        || !dialect::c_string(&pattern).iter().any(|byte| b"^$*+?.([%-".contains(byte));
    let syntax = if is_plain { Syntax::Plain } else { Syntax::Full };
    let Some((subject, found)) = search_arguments(lua, syntax)? else {
        return frame::finish(lua, &[Val::Nil]);
    };
    let mut results =
        [found.range.start + 1, found.range.end].map(|at| Val::Num(at as f64)).to_vec();
    for index in 0..found.captures.len() {
        results.push(capture(lua, subject, &found, index)?);
    }
    frame::finish(lua, &results)
}

pub(super) fn first_match(lua: &mut LuaState) -> LuaResult<u32> {
    let results = match search_arguments(lua, Syntax::Full)? {
        Some((subject, found)) => captures(lua, subject, &found)?,
        None => vec![Val::Nil],
    };
    frame::finish(lua, &results)
}

fn search_arguments(lua: &mut LuaState, syntax: Syntax) -> LuaResult<Option<(StringRef, Match)>> {
    let (subject, pattern) = (frame::string(lua, 1)?, frame::string(lua, 2)?);
    let text = frame::bytes(lua, subject);
    let from = resolve(frame::integer_or(lua, 3, 1)?, text.len()).saturating_sub(1).min(text.len());
    let found = pattern::search(text, frame::bytes(lua, pattern), from, syntax)?;
    Ok(found.map(|found| (subject, found)))
}

pub(super) fn gmatch(lua: &mut LuaState) -> LuaResult<u32> {
    let (subject, pattern) = (frame::string(lua, 1)?, frame::string(lua, 2)?);
    let state = vec![Val::Str(subject), Val::Str(pattern), Val::Num(0.0)];
    let step = frame::function(lua, next_match, state);
    frame::finish(lua, &[step])
}

fn next_match(lua: &mut LuaState) -> LuaResult<u32> {
    let Some(&mut [Val::Str(subject), Val::Str(pattern), Val::Num(from)]) = frame::upvalues(lua)
    else {
        return Ok(0);
    };
    let (text, pattern) = (frame::bytes(lua, subject), frame::bytes(lua, pattern));
    let from = number::to_count(number::truncate(from));
    let Some(found) = pattern::search(text, pattern, from, Syntax::Unanchored)? else {
        return Ok(0);
    };
    if let Some([_, _, from]) = frame::upvalues(lua) {
        *from = Val::Num(resume_offset(&found) as f64);
    }
    let results = captures(lua, subject, &found)?;
    frame::finish(lua, &results)
}

/// The search after an empty match must skip a byte to make progress.
fn resume_offset(found: &Match) -> usize {
    found.range.end + usize::from(found.range.is_empty())
}

pub(super) fn gsub(lua: &mut LuaState) -> LuaResult<u32> {
    let (subject, pattern) = (frame::string(lua, 1)?, frame::string(lua, 2)?);
    let template = match frame::argument(lua, 3) {
        Val::Str(_) | Val::Num(_) => Some(frame::owned_string(lua, 3)?),
        Val::Table(_) | Val::Function(_) => None,
        _ => return Err(lua.arg_error(3, "string/function/table expected")),
    };
    let is_anchored = frame::bytes(lua, pattern).starts_with(b"^");
    let count_max = frame::int_or(lua, 4, i64::MAX)?.min(if is_anchored { 1 } else { i64::MAX });
    let (mut output, mut count, mut copied, mut from) = (Buffer::default(), 0, 0, 0);
    while count < count_max {
        let (text, pattern) = (frame::bytes(lua, subject), frame::bytes(lua, pattern));
        let Some(found) = pattern::search(text, pattern, from, Syntax::Full)? else { break };
        output.write(part(lua, subject, copied..found.range.start))?;
        match &template {
            Some(template) => expand(lua, subject, &found, template, &mut output)?,
            None => substitute(lua, subject, &found, &mut output)?,
        }
        (count, copied, from) = (count + 1, found.range.end, resume_offset(&found));
    }
    output.write(frame::bytes(lua, subject).get(copied..).unwrap_or_default())?;
    let text = frame::new_string(lua, output.as_bytes())?;
    frame::finish(lua, &[text, Val::Num(count as f64)])
}

/// Writes a replacement string, in which `%1` stands for the first capture.
fn expand(
    lua: &mut LuaState,
    subject: StringRef,
    found: &Match,
    mut template: &[u8],
    output: &mut Buffer,
) -> LuaResult<()> {
    meter::charge(template.len() / meter::SCANNED_PER_UNIT)?;
    loop {
        output.write(take_while(&mut template, |byte| byte != b'%'))?;
        if template.split_off_first().is_none() {
            return Ok(());
        }
        match template.split_off_first().copied().unwrap_or(0) {
            b'0' => output.write(part(lua, subject, found.range.clone()))?,
            digit @ b'1'..=b'9' => {
                let value = capture(lua, subject, found, usize::from(digit - b'1'))?;
                output.write(&frame::display(lua, value))?;
            }
            other => output.write(&[other])?,
        }
    }
}

/// Writes the replacement that a table or a function supplies.
fn substitute(
    lua: &mut LuaState,
    subject: StringRef,
    found: &Match,
    output: &mut Buffer,
) -> LuaResult<()> {
    let source = frame::argument(lua, 3);
    let value = if let Val::Table(_) = source {
        let key = capture(lua, subject, found, 0)?;
        tables::charge_indexing(lua, source, key)?;
        lua.gettable(source, key)?
    } else {
        let arguments = captures(lua, subject, found)?;
        frame::call(lua, source, &arguments)?
    };
    match value {
        Val::Nil | Val::Bool(false) => output.write(part(lua, subject, found.range.clone())),
        Val::Str(_) | Val::Num(_) => output.write(&frame::display(lua, value)),
        _ => Err(runtime_error(format!("invalid replacement value (a {})", value.type_name()))),
    }
}

fn captures(lua: &mut LuaState, subject: StringRef, found: &Match) -> LuaResult<Vec<Val>> {
    (0..found.captures.len().max(1)).map(|index| capture(lua, subject, found, index)).collect()
}

/// Returns a capture. The whole match is the only capture of a pattern without parentheses.
fn capture(lua: &mut LuaState, subject: StringRef, found: &Match, index: usize) -> LuaResult<Val> {
    let range = match found.captures.get(index) {
        Some(Capture::Text(range)) => range,
        Some(Capture::Position(offset)) => return Ok(Val::Num((offset + 1) as f64)),
        Some(Capture::Open(_)) => return Err(runtime_error("unfinished capture")),
        None if index == 0 => &found.range,
        None => return Err(runtime_error("invalid capture index")),
    };
    let text = part(lua, subject, range.clone()).to_vec();
    frame::new_string(lua, &text)
}

fn part(lua: &LuaState, subject: StringRef, range: Range<usize>) -> &[u8] {
    frame::bytes(lua, subject).get(range).unwrap_or_default()
}
