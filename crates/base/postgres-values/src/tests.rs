//! Properties that recorded answers cannot show: binary forms, sort keys and merged states.

use std::collections::HashSet;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::text::bytes::parse_hex;
use crate::{Accumulator, Body, Call, Context, Modifier, Numeric, Pattern, SqlState, Type, Value};
use crate::{binary, cast, order, routines, text};

/// Values in ascending order. `=` joins equal values.
const SAMPLES: &[(Type, &str)] = &[
    (Type::BOOL, "f<t"),
    (Type::INT2, "-32768<-1<0<32767"),
    (Type::INT4, "-2147483648<-1<0<256<2147483647"),
    (Type::INT8, "-9223372036854775808<-1<0<9223372036854775807"),
    (Type::OID, "0<1<4294967295"),
    (Type::FLOAT4, "-inf<-0.1<-0=0<1e-45<3e38<nan"),
    (Type::FLOAT8, "-inf<-2<-1<-0=0<5e-324<1e308<inf<nan=-nan"),
    (Type::NUMERIC, "-inf<-1e50<-1.01<-1=-1.0<-0.1<0=0.00<1e-50<1<1.01<10=10.0<1e50<inf<nan"),
    (Type::TEXT, "<A<a<a <ab<é"),
    (Type::BPCHAR, "= <a=a  <a\t<b"),
    (Type::CHAR, r"<a<\200"),
    (Type::BYTEA, r"<\x00<\x0000<\x0001<\x01<\xff"),
    (Type::DATE, "-infinity<1999-12-31<2000-01-01<infinity"),
    (Type::INTERVAL, "-infinity<-1 day<1 day=24 hours<30 days=1 month<infinity"),
    (Type::UUID, "00000000-0000-0000-0000-0000000000ff<a0eebc999c0b4ef8bb6d6bb9bd380a11"),
    (Type::JSONB, r#"null<"a"<1=1.0<true<[1]<{}"#),
    (Type::TEXT.array(), r#"{}<{""}<{a}<{a,b}<{a,NULL}<{ab}<{NULL}"#),
];

fn parse(text: &str, ty: Type) -> Value {
    text::parse(text, ty, &Context::default()).unwrap()
}

fn encode(value: &Value, ty: Type) -> Vec<u8> {
    let mut bytes = Vec::new();
    binary::write(value, ty, &Context::default(), &mut bytes).unwrap();
    bytes
}

fn assert_round_trips(value: &Value, ty: Type) {
    let context = Context::default();
    assert_eq!(parse(&text::to_string(value, ty, &context).unwrap(), ty), *value);
    assert_eq!(binary::parse(&encode(value, ty), ty, &context).unwrap(), *value);
    let json = serde_json::to_string(value).unwrap();
    assert_eq!(serde_json::from_str::<Value>(&json).unwrap(), *value);
}

/// A number with many zeros, whose mantissa needs more than 128 bits in some cases.
fn random_numeric(random: &mut StdRng) -> Numeric {
    let mut text = String::from(if random.random() { "-" } else { "" });
    for _ in 0..random.random_range(1..24) {
        text.push_str(["0000", "0", "1", "5", "99"][random.random_range(0..5)]);
    }
    Numeric::parse(&format!("{text}e{}", random.random_range(-30..10))).unwrap()
}

#[test]
fn keys_and_comparisons_give_the_order_of_each_type() {
    for &(ty, samples) in SAMPLES {
        let mut ranked = vec![(usize::MAX, Value::Null)];
        for (rank, equals) in samples.split('<').enumerate() {
            ranked.extend(equals.split('=').map(|text| (rank, parse(text, ty))));
        }
        for (left_rank, left) in &ranked {
            for (right_rank, right) in &ranked {
                let expected = left_rank.cmp(right_rank);
                let keys = [left, right].map(|value| order::key(value, ty));
                assert_eq!(order::compare(left, right, ty), expected, "{left:?} {right:?}");
                assert_eq!(keys[0].cmp(&keys[1]), expected, "{left:?} {right:?}");
                assert_eq!(keys[0].starts_with(&keys[1]), expected.is_eq(), "{left:?} {right:?}");
            }
        }
    }
}

#[test]
fn values_survive_each_form_and_wrong_binary_lengths_are_errors() {
    for &(ty, samples) in SAMPLES {
        for sample in samples.split(['<', '=']) {
            let value = parse(sample, ty);
            assert_round_trips(&value, ty);
            if ty.length() > 0 || ty == Type::NUMERIC || ty.is_array {
                let padded = [encode(&value, ty), vec![0; 2]].concat();
                for length in (0..=padded.len()).filter(|length| *length != padded.len() - 2) {
                    let parsed = binary::parse(&padded[..length], ty, &Context::default());
                    assert!(parsed.is_err(), "{length} bytes of {ty} {sample}");
                }
            }
        }
    }
}

/// Other systems lost such zeros: cockroach#35115 and crate#19452.
#[test]
fn binary_numerics_survive_zero_groups_on_either_side_of_the_point() {
    for (text, hex) in [
        ("0.00", "0000 0000 0000 0002"),
        ("100000000", "0001 0002 0000 0000 0001"),
        ("100000000.00000000", "0001 0002 0000 0008 0001"),
        ("0.000000001", "0001 fffd 0000 0009 03e8"),
        ("-10000.00001", "0004 0001 4000 0005 0001 0000 0000 03e8"),
    ] {
        let value = parse(text, Type::NUMERIC);
        assert_eq!(encode(&value, Type::NUMERIC), parse_hex(hex).unwrap(), "{text}");
        assert_round_trips(&value, Type::NUMERIC);
    }
}

#[test]
fn binary_numerics_may_have_spare_digits_but_no_invalid_field() {
    for (hex, expected) in [
        ("0004 0002 0000 0001 0000 0001 0000 0000", Some("10000.0")),
        ("0002 0000 0000 0002 0001 270f", Some("1.99")),
        ("0001 8000 4000 0001 0001", Some("0.0")),
        ("0001 0000 0000 0000 2710", None),
        ("0001 0000 8000 0000 0001", None),
        ("0001 0000 0000 4000 0001", None),
    ] {
        let number = Numeric::parse_binary(&parse_hex(hex).unwrap());
        assert_eq!(number.ok().map(|number| number.to_string()).as_deref(), expected, "{hex}");
    }
}

#[test]
fn random_numbers_keep_their_digits_and_their_order() {
    let mut random = StdRng::seed_from_u64(1);
    for _ in 0..1000 {
        assert_round_trips(&f64::from_bits(random.random()).into(), Type::FLOAT8);
        assert_round_trips(&f64::from(f32::from_bits(random.random())).into(), Type::FLOAT4);
        let left = random_numeric(&mut random);
        let right = random_numeric(&mut random);
        assert_round_trips(&left.clone().into(), Type::NUMERIC);
        let difference = left.minus(&right).unwrap();
        assert_eq!(difference.plus(&right).unwrap(), left);
        if !right.is_zero() {
            assert_eq!(left.times(&right).unwrap().divided_by(&right).unwrap(), left);
        }
        let keys = [left, right].map(|number| order::key(&number.into(), Type::NUMERIC));
        assert_eq!(keys[0].cmp(&keys[1]), difference.cmp(&Numeric::ZERO));
    }
}

#[test]
fn an_assignment_truncates_only_spaces() {
    let modifier = Modifier::new(Type::VARCHAR, &[2]).unwrap();
    let assign = |text: &str| cast::apply_modifier(text.into(), Type::VARCHAR, modifier, false);
    assert_eq!(assign("éé  "), Ok("éé".into()));
    assert_eq!(assign("éé é").unwrap_err().state(), SqlState::STRING_DATA_RIGHT_TRUNCATION);
}

#[test]
fn no_two_routines_have_the_same_name_and_arguments() {
    let mut seen = HashSet::new();
    for routine in routines::all() {
        assert!(seen.insert((routine.name, routine.arguments)), "{routine:?}");
    }
}

#[test]
fn merging_serialized_states_equals_pushing_all_rows() {
    let context = Context::default();
    let resolve = |pattern: &Pattern| match pattern {
        Pattern::Exact(ty) => *ty,
        Pattern::AnyArray => Type::INT4.array(),
        _ => Type::INT4,
    };
    for routine in routines::all() {
        let Body::Aggregate(aggregate) = routine.body else { continue };
        let types: Vec<Type> = routine.arguments.iter().map(resolve).collect();
        // Text that a type rejects stands for null.
        let rows =
            [["1", "2"], ["0", "4"], ["x", "6"], ["7", "y"], ["12", "9"], ["3", "30"]].map(|row| {
                let parsed =
                    row.iter().zip(&types).map(|(text, ty)| text::parse(text, *ty, &context));
                parsed.map(Result::unwrap_or_default).collect::<Vec<_>>()
            });
        let call = Call {
            values: &[],
            types: &types,
            result: resolve(&routine.result),
            context: &context,
        };
        let accumulate = |rows: &[Vec<Value>]| {
            let mut accumulator = Accumulator::new(aggregate);
            for values in rows {
                if accumulator.push(&Call { values, ..call }).is_err() {
                    let joins_arrays = routine.name == "array_agg" && types[0].is_array;
                    assert!(routine.name.ends_with("object_agg") || joins_arrays);
                    assert!(values[0].is_null());
                }
            }
            accumulator
        };
        let expected = accumulate(&rows).finish(&call).unwrap();
        for split in 0..=rows.len() {
            let mut merged = accumulate(&rows[..split]);
            let sent = serde_json::to_string(&accumulate(&rows[split..])).unwrap();
            merged.merge(serde_json::from_str(&sent).unwrap()).unwrap();
            match (merged.finish(&call).unwrap(), &expected) {
                (Value::Float(a), Value::Float(b)) => assert!((a - b).abs() < 1e-11, "{routine:?}"),
                (actual, _) => assert_eq!(actual, expected, "{routine:?}"),
            }
        }
    }
}
