//! Properties of the text and binary forms. The dialect's recorded answers cover the routines.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::{Body, Call, Context, Pattern, SqlState, Type, Value, text};

fn context(zone: &str) -> Context {
    Context { zone: Zone::from_setting(zone).unwrap(), ..Context::default() }
}

#[test]
fn every_accepted_binary_value_survives_its_text_form() {
    let mut random = StdRng::seed_from_u64(1);
    let context = context("America/St_Johns");
    for ty in [Type::DATE, Type::TIME, Type::TIMESTAMP, Type::TIMESTAMPTZ, Type::INTERVAL] {
        let length = usize::try_from(ty.length()).unwrap();
        let mut accepted = 0;
        for _ in 0..1000 {
            let number = random.random::<i128>() >> random.random_range(128 - 8 * length..128);
            let bytes = &number.to_be_bytes()[16 - length..];
            let Ok(value) = parse_binary(bytes, ty) else { continue };
            let text = text::to_string(&value, ty, &context).unwrap();
            let mut written = Vec::new();
            write_binary(&parse_text(&text, ty, &context).unwrap(), &mut written).unwrap();
            assert_eq!(written, bytes, "{text}");
            accepted += 1;
        }
        assert!(accepted > 100, "{ty}");
    }
}

#[test]
fn the_zones_that_drivers_send_have_the_offsets_that_postgres_gives_them() {
    for (setting, name, local) in [
        ("europe/berlin", "Europe/Berlin", "2000-01-01 01:00:00+01"),
        ("GMT-05:30", "GMT-05:30", "2000-01-01 05:30:00+05:30"),
        ("+02:00", "+02:00", "1999-12-31 22:00:00-02"),
        ("2", "<+02>-02", "2000-01-01 02:00:00+02"),
        ("interval '-08:00'", "<-08>+08", "1999-12-31 16:00:00-08"),
    ] {
        let sent = serde_json::to_string(&context(setting)).unwrap();
        let received: Context = serde_json::from_str(&sent).unwrap();
        assert_eq!(received.zone.name(), name);
        assert_eq!(
            text::to_string(&Timestamp(0).into(), Type::TIMESTAMPTZ, &received).unwrap(),
            local
        );
    }
    for setting in ["", "Nowhere", "1e300", "nan", "../UTC"] {
        assert!(Zone::from_setting(setting).is_err(), "{setting}");
    }
}

fn extremes(ty: Type) -> &'static [&'static str] {
    match ty {
        Type::TIME => &["00:00", "24:00"],
        Type::DATE => &["4714-11-24 BC", "5874897-12-31", "infinity", "-infinity"],
        Type::TIMESTAMP | Type::TIMESTAMPTZ => {
            &["4714-11-24 00:00Z BC", "294276-12-31 23:59:59Z", "infinity", "-infinity"]
        }
        Type::INTERVAL => &[
            "0",
            "9223372036854775807 us",
            "-9223372036854775808 us",
            "2147483647 mons",
            "-2147483648 days",
            "infinity",
        ],
        Type::TEXT => &[
            "",
            "é\"\\",
            "epoch",
            "week",
            "millennium",
            "+167",
            "YYYY MM US",
            "IYYY IW",
            "FM9.0S",
            "2147483647 1 2147483647",
        ],
        Type::INT4 | Type::INT8 => &["1", "1", "2147483647", "-2147483648"],
        _ => &["0", "1e-30", "-1e38", "nan", "inf"],
    }
}

#[test]
fn extreme_arguments_cause_no_panic_or_internal_error() {
    let mut random = StdRng::seed_from_u64(1);
    let context = &context("Pacific/Kiritimati");
    let exact = |pattern: &Pattern| match pattern {
        Pattern::Exact(ty) => *ty,
        other => panic!("{other:?}"),
    };
    for routine in ROUTINES.iter().copied().flatten() {
        let types: Vec<Type> = routine.arguments.iter().map(exact).collect();
        for _ in 0..200 {
            let pick = |ty: &Type| {
                let texts = extremes(*ty);
                text::parse(texts[random.random_range(0..texts.len())], *ty, context).unwrap()
            };
            let values: Vec<Value> = types.iter().map(pick).collect();
            let call =
                Call { values: &values, types: &types, result: exact(&routine.result), context };
            let error = match routine.body {
                Body::Scalar(function) => function(&call).err(),
                Body::Set(function) => {
                    function(&call).map_or_else(Some, |items| items.take(3).find_map(Result::err))
                }
                other => panic!("{other:?}"),
            };
            assert_ne!(
                error.map(|error| error.state()),
                Some(SqlState::INTERNAL_ERROR),
                "{} {values:?}",
                routine.name
            );
        }
    }
}
