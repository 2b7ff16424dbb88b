//! Keeps the legacy compiler from evaluating `^` on constants.
//!
//! The compiler would call the system's `pow`, whose last bit differs between platforms. It does
//! not fold an operand that contains a condition, so `2^0.5` is compiled as `2^(0.5 or nil)`.

use rilua::compiler::lexer::Lexer;
use rilua::compiler::token::Token;
use rilua::{LuaResult, runtime_error};

/// Rewrites the first numeral after each `^` whose left operand may be a constant. Returns `None`
/// if there is no such numeral. The source must be valid, and its line numbers do not change.
pub(crate) fn protect_powers(source: &[u8]) -> LuaResult<Option<Vec<u8>>> {
    if !source.contains(&b'^') {
        return Ok(None);
    }
    let lines = line_offsets(source);
    let mut lexer = Lexer::new(source, "");
    let (mut output, mut copied) = (Vec::new(), 0);
    let (mut may_be_constant, mut is_in_exponent) = (false, false);
    loop {
        let (token, span) = lexer.next()?;
        match token {
            Token::Eos => break,
            Token::Char(b'^') => is_in_exponent |= may_be_constant,
            Token::Number(_) if is_in_exponent => {
                is_in_exponent = false;
                let numeral = lexer.last_token_text().to_owned();
                let start = lines
                    .get(span.line as usize - 1)
                    .map(|line| line + span.column as usize - 1)
                    .filter(|&at| source.get(at..at + numeral.len()) == Some(numeral.as_bytes()))
                    .ok_or_else(|| runtime_error("cannot locate an exponent in the source"))?;
                // A parenthesis after a numeral starts a statement, and must not become a call.
                let end = if matches!(lexer.lookahead()?, Token::Char(b'(')) { ";" } else { "" };
                output.extend(source.get(copied..start).unwrap_or_default());
                output.extend(format!("({numeral} or nil){end}").bytes());
                copied = start + numeral.len();
            }
            _ => {}
        }
        may_be_constant = matches!(token, Token::Number(_) | Token::Char(b')'));
    }
    output.extend(source.get(copied..).unwrap_or_default());
    Ok((copied > 0).then_some(output))
}

/// Returns the offset at which each line starts. Lua accepts four kinds of line break.
fn line_offsets(source: &[u8]) -> Vec<usize> {
    let (mut offsets, mut rest) = (vec![0], source);
    loop {
        match rest {
            [] => return offsets,
            [b'\r', b'\n', after @ ..]
            | [b'\n', b'\r', after @ ..]
            | [b'\r' | b'\n', after @ ..] => {
                offsets.push(source.len() - after.len());
                rest = after;
            }
            [_, after @ ..] => rest = after,
        }
    }
}

#[cfg(test)]
mod tests {
    use rilua::vm::instructions::{Instruction, OpCode};

    use super::*;

    #[test]
    fn a_power_of_constants_is_left_to_run_time() {
        let prefixes = [
            "",
            "a = '^\\'\\065\\n\\\n\u{e9}' ",
            "a = [==[\r\n^]]\n]=] ]==] ",
            "--[[ 2^2 \n\r ]] --[==[ ]] ]==] ",
            "--[= 2^2\r\ta = 0x1F + 1e+3 + .5 .. a ~= ... ",
            "a = a[ [[x]] ] --\n\n",
        ];
        let powers = ["2^.5", "(1+1) ^ -(1/3)", "2^(nil or 0x3)", "2^1e-1\n(a)()", "2^--\n3"];
        for source in prefixes.iter().flat_map(|a| powers.map(|b| format!("{a}a = {b}"))) {
            let protected = protect_powers(source.as_bytes()).expect(&source).unwrap();
            let code = &rilua::compiler::compile(&protected, "").expect(&source).code;
            let is_power = |&raw: &u32| Instruction::from_raw(raw).opcode() == OpCode::Pow;
            assert!(code.iter().any(is_power), "{source}");
        }
    }
}
