//! The `table` library.

use rilua::vm::state::LuaState;
use rilua::{LuaResult, RustFn, Val, runtime_error};

use super::sort::Sorter;
use crate::meter::{self, Buffer};
use crate::tables::{self, Cursor, TableRef};
use crate::{dialect, frame, number, receivers};

pub(crate) const FUNCTIONS: &[(&str, RustFn)] = &[
    ("concat", concat),
    ("foreach", foreach),
    ("foreachi", foreachi),
    ("getn", |lua| frame::finish_number(lua, tables::length(lua, frame::table(lua, 1)?) as f64)),
    ("insert", insert),
    ("maxn", maxn),
    ("remove", remove),
    ("sort", sort),
];

fn length(lua: &LuaState, table: TableRef) -> i64 {
    number::from_count(tables::length(lua, table))
}

fn key(index: i64) -> Val {
    Val::Num(index as f64)
}

fn concat(lua: &mut LuaState) -> LuaResult<u32> {
    let has_separator = !frame::argument(lua, 2).is_nil();
    if has_separator && !dialect::is_legacy() {
        frame::string(lua, 2)?;
    }
    let table = frame::table(lua, 1)?;
    let separator = if has_separator { frame::owned_string(lua, 2)? } else { Vec::new() };
    let first = frame::int_or(lua, 3, 1)?;
    let last = frame::int_or(lua, 4, length(lua, table))?;
    let mut output = Buffer::default();
    for index in first..=last {
        let item = tables::get(lua, table, key(index));
        match item {
            Val::Str(_) => {}
            Val::Num(_) => meter::charge(frame::FORMAT_COST)?,
            _ => {
                receivers::check_use(item)?;
                let kind = item.type_name();
                return Err(runtime_error(format!(
                    "invalid value ({kind}) at index {index} in table for 'concat'"
                )));
            }
        }
        output.write(&frame::display(lua, item))?;
        if has_separator && index < last {
            output.write(&separator)?;
        }
    }
    frame::finish_string(lua, output.as_bytes())
}

fn foreach(lua: &mut LuaState) -> LuaResult<u32> {
    let mut cursor = Cursor::new(traversed_table(lua)?);
    while let Some((key, value)) = cursor.next(lua)? {
        let result = frame::call(lua, frame::argument(lua, 2), &[key, value])?;
        if !result.is_nil() {
            return frame::finish(lua, &[result]);
        }
    }
    Ok(0)
}

fn foreachi(lua: &mut LuaState) -> LuaResult<u32> {
    let table = traversed_table(lua)?;
    for index in 1..=length(lua, table) {
        let arguments = [key(index), tables::get(lua, table, key(index))];
        let result = frame::call(lua, frame::argument(lua, 2), &arguments)?;
        if !result.is_nil() {
            return frame::finish(lua, &[result]);
        }
    }
    Ok(0)
}

/// Checks the arguments of `foreach` and `foreachi`, and returns the table.
fn traversed_table(lua: &LuaState) -> LuaResult<TableRef> {
    let table = frame::table(lua, 1)?;
    if !matches!(frame::argument(lua, 2), Val::Function(_)) && !dialect::is_legacy() {
        return Err(lua.type_error(2, "function"));
    }
    Ok(table)
}

fn insert(lua: &mut LuaState) -> LuaResult<u32> {
    let table = tables::writable_argument(lua)?;
    let end = length(lua, table).saturating_add(1);
    let position = match frame::count(lua) {
        2 => end,
        3 => frame::int(lua, 2)?,
        _ => return Err(runtime_error("wrong number of arguments to 'insert'")),
    };
    tables::move_items(lua, table, (position..end).rev().map(|index| (index, index + 1)))?;
    tables::set(lua, table, key(position), frame::argument(lua, frame::count(lua)))?;
    Ok(0)
}

fn maxn(lua: &mut LuaState) -> LuaResult<u32> {
    let (mut cursor, mut largest) = (Cursor::new(frame::table(lua, 1)?), 0.0);
    while let Some((key, _)) = cursor.next(lua)? {
        largest = key.as_number().filter(|&index| index > largest).unwrap_or(largest);
    }
    frame::finish_number(lua, largest)
}

fn remove(lua: &mut LuaState) -> LuaResult<u32> {
    let table = tables::writable_argument(lua)?;
    let last = length(lua, table);
    let position = frame::int_or(lua, 2, last)?;
    if !(1..=last).contains(&position) {
        return Ok(0);
    }
    let removed = tables::get(lua, table, key(position));
    tables::move_items(lua, table, (position..last).map(|index| (index + 1, index)))?;
    tables::set(lua, table, key(last), Val::Nil)?;
    frame::finish(lua, &[removed])
}

fn sort(lua: &mut LuaState) -> LuaResult<u32> {
    let table = tables::writable_argument(lua)?;
    let comparator = frame::argument(lua, 2);
    if !matches!(comparator, Val::Nil | Val::Function(_)) {
        return Err(lua.type_error(2, "function"));
    }
    let count = tables::length(lua, table);
    meter::check_size(count)?;
    if dialect::is_legacy() {
        merge_sort(lua, table, count, comparator)?;
    } else {
        Sorter { lua, table, comparator }.sort(count)?;
    }
    Ok(0)
}

fn merge_sort(lua: &mut LuaState, table: TableRef, count: usize, comparator: Val) -> LuaResult<()> {
    // The comparator may collect garbage, so the scratch table stays on the stack.
    let scratch = tables::new(lua, count, 0)?;
    lua.push(Val::Table(scratch));
    let mut width = 1;
    while width < count {
        for start in (1..=count).step_by(2 * width) {
            let (middle, end) =
                ((start + width).min(count + 1), (start + 2 * width).min(count + 1));
            merge(lua, (table, scratch), [start, middle, end], comparator)?;
        }
        for index in 1..=count {
            tables::set_item(lua, table, index, tables::item(lua, scratch, index))?;
        }
        width *= 2;
    }
    Ok(())
}

fn merge(
    lua: &mut LuaState,
    (source, target): (TableRef, TableRef),
    [start, middle, end]: [usize; 3],
    comparator: Val,
) -> LuaResult<()> {
    let (mut left, mut right) = (start, middle);
    for index in start..end {
        let pair = [tables::item(lua, source, right), tables::item(lua, source, left)];
        let takes_right = left == middle || (right < end && is_less(lua, comparator, pair)?);
        let side = if takes_right { &mut right } else { &mut left };
        tables::set_item(lua, target, index, tables::item(lua, source, *side))?;
        *side += 1;
    }
    Ok(())
}

pub(super) fn is_less(lua: &mut LuaState, comparator: Val, pair: [Val; 2]) -> LuaResult<bool> {
    let function = match pair {
        _ if !comparator.is_nil() => comparator,
        [Val::Num(left), Val::Num(right)] => return Ok(left < right),
        [Val::Str(left), Val::Str(right)] => {
            let (left, right) = (frame::bytes(lua, left), frame::bytes(lua, right));
            meter::charge(left.len().min(right.len()) / meter::COPIED_PER_UNIT)?;
            return Ok(left < right);
        }
        _ => {
            let [method, other] = pair.map(|value| tables::metafield(lua, value, "__lt"));
            if method.is_nil() || method != other {
                let [left, right] = pair.map(Val::type_name);
                return Err(runtime_error(if left == right {
                    format!("attempt to compare two {left} values")
                } else {
                    format!("attempt to compare {left} with {right}")
                }));
            }
            method
        }
    };
    Ok(frame::call(lua, function, &pair)?.is_truthy())
}
