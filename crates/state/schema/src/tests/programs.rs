//! The results, limits and binary form of programs.

use breccia_postgres_values::text;
use breccia_types::wire::{Reader, Writer};

use crate::limits::{PROGRAM_COST_MAX, PROGRAM_DEPTH_MAX, PROGRAM_NODES_MAX};
use crate::{CONTEXT, Function, Inputs, Program, SqlState, Type, Value};

fn encoded(program: &Program) -> Vec<u8> {
    let mut bytes = Vec::new();
    program.put(&mut Writer::new(&mut bytes));
    bytes
}

fn decoded(bytes: &[u8]) -> Option<Program> {
    Program::take(&mut Reader::new(bytes.to_vec().into())).ok()
}

#[test]
fn functions_and_casts_give_the_results_of_the_fixture() {
    for line in include_str!("../../testdata/programs-v1.tsv").lines().skip(1) {
        let fields: Vec<_> = line.split('\t').collect();
        let [name, operands @ .., expected] = fields.as_slice() else { panic!("{line}") };
        let mut types = Vec::new();
        let mut arguments = Vec::new();
        for (ty, input) in operands.iter().map(|operand| operand.split_once(':').unwrap()) {
            let ty = Type::from_name(ty).unwrap();
            let value = (input != "NULL").then(|| text::parse(input, ty, &CONTEXT).unwrap());
            types.push(ty);
            arguments.push(Program::Constant(value.into()));
        }
        let (ty, program) = if let Some(to) = name.strip_prefix("::").and_then(Type::from_name) {
            (to, arguments.remove(0).cast(types[0], to).expect(line))
        } else {
            let function = Function::named(name, &types).expect(line);
            (function.result(), Program::Call { function, arguments })
        };
        let result = match program.evaluate(&Inputs::default()) {
            Ok(Value::Null) => "NULL".to_owned(),
            Ok(value) => text::to_string(&value, ty, &CONTEXT).unwrap(),
            Err(error) => error.state().to_string(),
        };
        assert_eq!(result, *expected, "{line}");
        assert_eq!(decoded(&encoded(&program)), Some(program), "{line}");
    }
}

#[test]
fn nothing_that_can_differ_between_replicas_is_on_the_list() {
    assert!(Function::named("lower", &[Type::TEXT]).is_some_and(|it| it.is_for_definitions()));
    assert_eq!(Function::named("initcap", &[Type::TEXT]), None);
    assert_eq!(Function::named("substring", &[Type::TEXT; 2]), None);
    assert_eq!(Function::named("+", &[Type::TIMESTAMPTZ, Type::INTERVAL]), None);
    assert_eq!(Function::named("||", &[Type::TEXT, Type::TIMESTAMPTZ]), None);
    assert_eq!(Program::Key.cast(Type::TEXT, Type::DATE), None);
}

#[test]
fn each_node_has_a_stable_encoding_and_treats_nulls_as_sql_does() {
    let row = [Value::Null, true.into(), false.into()];
    let inputs = Inputs { key: b"17", row: &row, arguments: &[Value::Int(5)] };
    let cases: [(&[u8], Value); 12] = [
        (&[1, 5, 1, b'+', 2, 20, 20, 2, 3, 0, 1, 2, 2], Value::Int(6)),
        (&[1, 6, 4, 25, 23], Value::Int(17)),
        (&[1, 7, 4, 0x93, 8, 0, 0, 0, 5, 1], "1".into()),
        (&[1, 8, 2, 2, 0, 2, 1], Value::Null),
        (&[1, 8, 2, 2, 0, 2, 2], false.into()),
        (&[1, 9, 2, 2, 0, 2, 1], true.into()),
        (&[1, 11, 10, 2, 0], true.into()),
        (&[1, 12, 2, 2, 0, 4], "17".into()),
        (&[1, 13, 2, 0, 2, 1, 2, 2], false.into()),
        (&[1, 14, 1, 16, 3, 2, 2, 2, 1, 2, 0], true.into()),
        (&[1, 15, 1, b'=', 2, 16, 16, 0, 2, 1, 16, 2, 2, 0, 2, 2], Value::Null),
        (&[1, 15, 1, b'=', 2, 16, 16, 1, 2, 0, 1, 13, 0], true.into()),
    ];
    for (bytes, expected) in cases {
        let program = decoded(bytes).unwrap();
        assert_eq!(program.evaluate(&inputs), Ok(expected), "{program:?}");
        assert_eq!(encoded(&program), bytes);
        assert!((0..bytes.len()).all(|end| decoded(&bytes[..end]).is_none()));
    }
}

#[test]
fn size_depth_and_cost_are_bounded() {
    let nested =
        |depth: usize| (1..depth).fold(Program::Key, |inner, _| Program::IsNull(inner.into()));
    let wide = |nodes: usize| Program::Array(vec![Program::Column(0); nodes - 1]);
    for excess in [0, 1] {
        for program in [nested(PROGRAM_DEPTH_MAX + excess), wide(PROGRAM_NODES_MAX + excess)] {
            assert_eq!(program.validate().is_ok(), excess == 0);
            assert_eq!(decoded(&encoded(&program)).is_some(), excess == 0);
        }
    }
    let row = [Value::from("x".repeat(1 << 20))];
    let error = wide(100).evaluate(&Inputs { row: &row, ..Inputs::default() }).unwrap_err();
    assert_eq!(error.state(), SqlState::PROGRAM_LIMIT_EXCEEDED);
}

#[test]
fn the_shortcut_for_integers_has_the_same_values_and_costs() {
    let arguments = [Value::Int(1)];
    for name in ["+", "/", ">="] {
        for right in [Program::Argument(0), Program::Constant(Value::Int(0))] {
            let function = Function::named(name, &[Type::INT4; 2]).unwrap();
            let program = Program::Call { function, arguments: vec![Program::Column(0), right] };
            for (left, before) in [(-7, 5), (i64::from(i32::MAX), 0), (1, PROGRAM_COST_MAX - 40)] {
                let row = [Value::Int(left)];
                let inputs = Inputs { key: b"", row: &row, arguments: &arguments };
                let mut cost = before;
                let expected = program.evaluate_counting(&inputs, &mut cost).ok();
                let mut spent = before;
                let found = program.evaluate_integers(|_| Some(left), &arguments, &mut spent);
                assert_eq!(found, expected, "{program:?}");
                assert_eq!(spent, if found.is_some() { cost } else { before });
            }
        }
    }
}
