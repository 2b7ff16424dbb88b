//! The text and binary forms of arrays.

use std::str::Chars;

use bytes::{Buf, BufMut};

use super::{Builder, collect, element_type, lower_bound};
use crate::limits::check_size;
use crate::{Context, Error, Result, SqlState, Type, Value, binary, meter, text};

const SPACES: [char; 6] = [' ', '\t', '\n', '\r', '\x0b', '\x0c'];

fn several_dimensions() -> Error {
    Error::unsupported("an array with several dimensions")
}

pub(crate) fn parse_text(input: &str, ty: Type, context: &Context) -> Result<Value> {
    let parse = |element: &str| text::parse(element, element_type(ty), context);
    if !ty.is_array {
        return collect(&mut input.split_ascii_whitespace().map(parse));
    }
    let malformed = || {
        Error::new(
            SqlState::INVALID_TEXT_REPRESENTATION,
            format!("malformed array literal: \"{input:.200}\""),
        )
    };
    let literal = input.trim_matches(SPACES);
    if literal.starts_with('[') && literal.ends_with('}') {
        return Err(Error::unsupported("an array literal with explicit bounds"));
    }
    let mut rest = literal.strip_prefix('{').ok_or_else(malformed)?.trim_start_matches(SPACES);
    if rest.starts_with('{') {
        return Err(several_dimensions());
    }
    let mut array = Builder::default();
    let mut has_more = rest != "}";
    while has_more {
        let mut characters = rest.chars();
        let element = if rest.starts_with('"') {
            read_quoted(&mut characters)
        } else {
            read_bare(&mut characters)
        };
        let element = element.ok_or_else(malformed)?;
        let is_null = element.eq_ignore_ascii_case("null") && rest.starts_with(&element);
        array.push(if is_null { Value::Null } else { parse(&element)? })?;
        rest = characters.as_str().trim_start_matches(SPACES);
        has_more = rest != "}";
        if has_more {
            rest = rest.strip_prefix(',').ok_or_else(malformed)?.trim_start_matches(SPACES);
        }
    }
    Ok(array.finish())
}

fn read_quoted(characters: &mut Chars<'_>) -> Option<String> {
    let mut element = String::new();
    characters.next();
    loop {
        match characters.next()? {
            '"' => return Some(element),
            '\\' => element.push(characters.next()?),
            other => element.push(other),
        }
    }
}

fn read_bare(characters: &mut Chars<'_>) -> Option<String> {
    let mut element = String::new();
    let mut trimmed_length = 0;
    while !characters.as_str().starts_with([',', '}']) {
        let character = characters.next().filter(|character| !matches!(character, '"' | '{'))?;
        element.push(if character == '\\' { characters.next()? } else { character });
        if !SPACES.contains(&character) {
            trimmed_length = element.len();
        }
    }
    element.truncate(trimmed_length);
    (trimmed_length > 0).then_some(element)
}

pub(crate) fn write_text(
    elements: &[Value],
    ty: Type,
    context: &Context,
    output: &mut String,
) -> Result<()> {
    let start = output.len();
    let mut written = String::new();
    output.extend(ty.is_array.then_some('{'));
    for (index, element) in elements.iter().enumerate() {
        if index > 0 {
            output.push(if ty.is_array { ',' } else { ' ' });
        }
        if element.is_null() {
            output.push_str("NULL");
            continue;
        }
        written.clear();
        text::write(element, element_type(ty), context, &mut written)?;
        write_element(&written, output);
        check_size(output.len() - start)?;
    }
    output.extend(ty.is_array.then_some('}'));
    Ok(())
}

fn write_element(element: &str, output: &mut String) {
    let is_special =
        |byte| matches!(byte, b'{' | b'}' | b',' | b'"' | b'\\' | b' ' | b'\t'..=b'\r');
    if element.is_empty() || element.eq_ignore_ascii_case("null") || element.bytes().any(is_special)
    {
        output.extend(["\"", &element.replace('\\', r"\\").replace('"', "\\\""), "\""]);
    } else {
        output.push_str(element);
    }
}

pub(crate) fn parse_binary(mut bytes: &[u8], ty: Type, context: &Context) -> Result<Value> {
    let malformed =
        || Error::new(SqlState::INVALID_BINARY_REPRESENTATION, "malformed binary array");
    let read = |bytes: &mut &[u8]| bytes.try_get_i32().map_err(|_| malformed());
    let element_type = element_type(ty);
    let dimensions = read(&mut bytes)?;
    let flags = read(&mut bytes)?;
    let oid = read(&mut bytes)?.cast_unsigned();
    if oid != element_type.oid() {
        let message =
            format!("a binary array has elements of type {oid} instead of {element_type}");
        return Err(Error::new(SqlState::DATATYPE_MISMATCH, message));
    }
    let length = match dimensions {
        ..0 => return Err(malformed()),
        0 => 0,
        1 => read(&mut bytes)?,
        2.. => return Err(several_dimensions()),
    };
    if dimensions == 1 && read(&mut bytes)? != lower_bound(ty) && length != 0 {
        return Err(Error::unsupported("an array whose subscripts do not start at 1"));
    }
    let mut array = Builder::default();
    for _ in 0..length {
        array.push(match read(&mut bytes)? {
            -1 if ty.is_array => Value::Null,
            size => {
                let element = usize::try_from(size).ok().and_then(|size| bytes.split_off(..size));
                binary::parse(element.ok_or_else(malformed)?, element_type, context)?
            }
        })?;
    }
    if length < 0 || !matches!(flags, 0 | 1) || !bytes.is_empty() {
        return Err(malformed());
    }
    Ok(array.finish())
}

pub(crate) fn write_binary(
    elements: &[Value],
    ty: Type,
    context: &Context,
    output: &mut Vec<u8>,
) -> Result<()> {
    let has_dimension = !elements.is_empty() || !ty.is_array;
    output.put_i32(has_dimension.into());
    output.put_i32(elements.iter().any(Value::is_null).into());
    output.put_u32(element_type(ty).oid());
    if has_dimension {
        output.put_i32(elements.len().try_into().map_err(Error::internal)?);
        output.put_i32(lower_bound(ty));
    }
    let mut written = Vec::new();
    for element in elements {
        if element.is_null() {
            output.put_i32(-1);
        } else {
            meter::check()?;
            binary::write(element, element_type(ty), context, &mut written)?;
            output.put_i32(written.len().try_into().map_err(Error::internal)?);
            output.append(&mut written);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1), cases: 64, ..ProptestConfig::default()
        })]

        #[test]
        fn both_forms_preserve_elements_and_reject_truncation(
            texts in prop::collection::vec(prop::option::of(r#"[aé{}," \\]{0,3}|null"#), 0..4),
        ) {
            let elements: Vec<Value> = texts.into_iter().map(Value::from).collect();
            let ty = Type::TEXT.array();
            let context = Context::default();
            let mut text = String::new();
            let mut bytes = Vec::new();
            write_text(&elements, ty, &context, &mut text)?;
            write_binary(&elements, ty, &context, &mut bytes)?;
            assert_eq!(parse_text(&text, ty, &context)?.array()?, elements);
            assert_eq!(parse_binary(&bytes, ty, &context)?.array()?, elements);
            for (end, _) in text.char_indices() {
                assert!(parse_text(&text[..end], ty, &context).is_err());
            }
            for end in 0..bytes.len() {
                assert!(parse_binary(&bytes[..end], ty, &context).is_err());
            }
        }
    }
}
