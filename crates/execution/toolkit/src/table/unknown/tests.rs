//! Passes the rows of a newer release through an older one.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use prost::{Message, Name, Oneof};
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use crate::{Alone, Plain, Result, Service, Tables, Transaction, Versioned};

/// Defines one release's version of a recursive message.
macro_rules! part {
    ($part:ident, $choice:ident, $choice_name:tt, $($added:tt)*) => {
        #[derive(Clone, PartialEq, Message)]
        struct $part {
            #[prost(uint64, tag = "1")]
            size: u64,
            #[prost(message, optional, boxed, tag = "2")]
            one: Option<Box<$part>>,
            #[prost(message, repeated, tag = "3")]
            many: Vec<$part>,
            #[prost(map = "uint64, message", tag = "4")]
            by_key: HashMap<u64, $part>,
            #[prost(oneof = $choice_name, tags = "5, 6")]
            choice: Option<$choice>,
            $($added)*
        }

        #[derive(Clone, PartialEq, Oneof)]
        enum $choice {
            #[prost(message, tag = "5")]
            Part(Box<$part>),
            #[prost(string, tag = "6")]
            Text(String),
        }

        impl Name for $part {
            const NAME: &'static str = "Part";
            const PACKAGE: &'static str = "test";
        }
    };
}

part!(Old, OldChoice, "OldChoice",);
part!(New, Choice, "Choice",
    #[prost(uint64, repeated, tag = "7")] marks: Vec<u64>,
    #[prost(string, tag = "8")] retired: String,
);

static DESCRIPTORS: LazyLock<Vec<u8>> = LazyLock::new(|| {
    crate::json::tests::descriptors(serde_json::json!([{
        "name": "Part",
        "field": [
            { "name": "size", "number": 1, "type": "TYPE_UINT64" },
            { "name": "one", "number": 2, "typeName": "Part" },
            { "name": "many", "number": 3, "typeName": "Part", "label": "LABEL_REPEATED" },
            { "name": "by_key", "number": 4, "typeName": "ByKeyEntry", "label": "LABEL_REPEATED" },
            { "name": "part", "number": 5, "typeName": "Part", "oneofIndex": 0 },
            { "name": "text", "number": 6, "type": "TYPE_STRING", "oneofIndex": 0 },
        ],
        "oneofDecl": [{ "name": "choice" }],
        "reservedRange": [{ "start": 8, "end": 9 }],
        "nestedType": [{
            "name": "ByKeyEntry",
            "options": { "mapEntry": true },
            "field": [
                { "name": "key", "number": 1, "type": "TYPE_UINT64" },
                { "name": "value", "number": 2, "typeName": "Part" },
            ],
        }],
    }]))
});

/// The same tables, as two releases see them.
struct Releases {
    old: Plain<(u64, u64), Old>,
    new: Plain<(u64, u64), New>,
    old_versions: Versioned<(u64, u64), Old>,
    new_versions: Versioned<(u64, u64), New>,
}

const KEY: (u64, u64) = (1, 1);
const OTHER_KEY: (u64, u64) = (1, 2);

/// Opens both releases with `row` in each table.
fn stored(descriptors: &'static [u8], row: &New) -> Alone<Releases> {
    let open = |tables: &mut Tables| {
        let (old, old_versions) = (tables.plain("parts"), tables.versioned("versions"));
        tables.index("by_size", &old, |part: &Old| Some(part.size));
        let new = Plain::new(Arc::clone(&tables.declared[0]));
        Releases {
            old,
            new,
            old_versions,
            new_versions: Versioned::new(Arc::clone(&tables.declared[1])),
        }
    };
    let mut alone = Service::new("test.Parts", descriptors, open).alone();
    let written = alone.write(|it, tx| {
        it.new.put(tx, KEY, row);
        it.new_versions.put(tx, KEY, row);
        Ok(())
    });
    written.expect("writes");
    alone
}

/// Has the old release change `before` into `after`, as far as it sees them. The result must be
/// exactly `after`, or an error that leaves `before`.
fn pass(descriptors: &'static [u8], before: &New, after: &New) -> Result<()> {
    let mut alone = stored(descriptors, before);
    let seen = Old::decode(after.encode_to_vec().as_slice()).expect("decodes");
    let plain = alone.write(|it, tx| {
        assert_eq!(it.old.scan(tx, (KEY.0,)).count(), 1);
        (0..2).for_each(|_| it.old.put(tx, KEY, &seen));
        Ok(())
    });
    let versioned = alone
        .write(|it, tx| it.old_versions.get(tx, KEY).map(|_| it.old_versions.put(tx, KEY, &seen)));
    assert_eq!(plain.is_ok(), versioned.is_ok());
    let rows = alone.read(|it, view| Ok([it.new.get(view, KEY)?, it.new_versions.get(view, KEY)?]));
    for row in rows.expect("reads") {
        assert_eq!(row.as_ref(), Some(if plain.is_ok() { after } else { before }), "{before:?}");
    }
    plain
}

fn part(size: u64, marks: &[u64]) -> New {
    New { size, marks: marks.to_vec(), ..New::default() }
}

fn list(parts: &[&New]) -> New {
    New { many: parts.iter().copied().cloned().collect(), ..New::default() }
}

fn random_part(random: &mut StdRng, depth: u32) -> New {
    let mut part = part(random.random(), &[]);
    part.marks.extend(random.random_bool(0.5).then(|| random.random::<u64>()));
    for _ in 0..random.random_range(depth..=3 * depth) {
        let (nested, key) = (random_part(random, depth - 1), random.random_range(0..3));
        match random.random_range(0..6) {
            0 => part.one = Some(nested.into()),
            1 => part.choice = Some(Choice::Part(nested.into())),
            2 | 3 => drop(part.by_key.insert(key, nested)),
            _ => part.many.push(nested),
        }
    }
    part
}

/// Changes one message at a random depth. Returns whether the change must be accepted.
fn change(part: &mut New, random: &mut StdRng) -> bool {
    let (key, fresh) = (random.random_range(0..3), self::part(random.random(), &[]));
    match (random.random_range(0..24), &mut part.one, &mut part.choice) {
        (0..3, Some(nested), _) | (3..6, _, Some(Choice::Part(nested))) => {
            return change(nested, random);
        }
        (6..10, ..) if let Some(nested) = part.by_key.get_mut(&key) => {
            return change(nested, random);
        }
        (10, ..) => part.one = None,
        (11, ..) => part.choice = Some(Choice::Text(String::new())),
        (12, ..) => part.many.shuffle(random),
        (13, ..) => part.many.retain(|_| random.random()),
        (14, ..) => part.many.insert(random.random_range(0..=part.many.len()), fresh),
        (15, ..) => drop(part.by_key.remove(&key)),
        (16, ..) => drop(part.by_key.insert(fresh.size, fresh)),
        (17..23, ..) => {
            match random.random_range(0..5) {
                0 => part.many.extend(part.one.take().map(|one| *one)),
                1 => part.one = part.many.pop().map(Box::new),
                2 => part.by_key = part.by_key.drain().map(|(key, it)| (key ^ 1, it)).collect(),
                3 => part.one = Some(New { one: part.one.take(), ..fresh }.into()),
                _ => _ = part.many.first_mut().map(|first| change(first, random)),
            }
            return false;
        }
        _ => part.size = fresh.size,
    }
    true
}

#[test]
fn random_nested_messages_pass_through_an_older_release_intact_or_not_at_all() {
    let (mut accepted, mut rejected) = (0, 0);
    for seed in 0..400 {
        let mut random = StdRng::seed_from_u64(seed);
        let before = random_part(&mut random, 3);
        let mut after = before.clone();
        let is_certain = change(&mut after, &mut random);
        match pass(&DESCRIPTORS, &before, &after) {
            Ok(()) => accepted += usize::from(before != after),
            Err(error) => {
                assert!(!is_certain, "seed {seed}: {error}");
                for text in ["field 7 of test.Part", "\"parts\"", "`reserved 7;`"] {
                    assert!(error.message().contains(text), "seed {seed}: {error}");
                }
                rejected += 1;
            }
        }
    }
    assert!(accepted > 200 && rejected > 40, "{accepted} accepted, {rejected} rejected");
}

#[test]
fn list_elements_that_look_alike_never_exchange_their_fields() {
    let (a, twin, bare, b) = (&part(1, &[1]), &part(1, &[2]), &part(1, &[]), &part(2, &[3]));
    for (before, after, is_accepted) in [
        (list(&[a, twin]), list(&[a, twin, &part(5, &[])]), true),
        (list(&[a, a, b]), list(&[b, a]), true),
        (list(&[a, twin, b]), list(&[b]), true),
        (list(&[bare, b]), list(&[&part(5, &[]), b]), true),
        (list(&[a, twin]), list(&[twin]), false),
        (list(&[a, bare]), list(&[bare]), false),
        (list(&[a]), list(&[bare, a]), false),
        (list(&[a, twin, b]), list(&[b, twin, a]), false),
        (list(&[bare, b]), list(&[&part(2, &[]), &part(3, &[3])]), false),
    ] {
        assert_eq!(
            pass(&DESCRIPTORS, &before, &after).is_ok(),
            is_accepted,
            "{before:?} {after:?}"
        );
    }
}

#[test]
fn a_map_value_that_has_only_unknown_fields_keeps_them() -> Result<()> {
    let row = |own, size| New { by_key: [(0, part(size, &[9]))].into(), ..part(own, &[]) };
    pass(&DESCRIPTORS, &row(1, 0), &row(2, 0))?;
    pass(&DESCRIPTORS, &row(1, 0), &row(1, 5))?;
    pass(&DESCRIPTORS, &row(1, 5), &row(1, 0))
}

#[test]
fn a_reserved_field_is_kept_where_possible_and_never_fails_a_call() -> Result<()> {
    let [a, b] = &[1, 2].map(|size| New { retired: "old".to_owned(), ..part(size, &[]) });
    pass(&DESCRIPTORS, &list(&[a, b]), &list(&[a, &part(3, &[])]))
}

#[test]
fn without_descriptors_a_field_that_contains_unknown_ones_cannot_change() {
    let row = |own, size| New { one: Some(part(size, &[9]).into()), ..part(own, &[8]) };
    pass(&[], &row(1, 5), &row(2, 5)).expect("the nested message is unchanged");
    let error = pass(&[], &row(1, 5), &row(1, 6)).expect_err("it has changed");
    assert!(error.message().contains("changes field 2"), "{error}");
}

#[test]
fn a_move_to_another_row_fails_and_a_row_that_is_put_back_keeps_its_fields() -> Result<()> {
    let row = list(&[&part(1, &[1])]);
    let mut alone = stored(&DESCRIPTORS, &row);
    type Move = fn(&Releases, &mut Transaction<'_>) -> Result<()>;
    let moves: [Move; 3] = [
        |it, tx| it.old.take(tx, KEY).map(|row| it.old.put(tx, OTHER_KEY, &row.unwrap())),
        |it, tx| {
            let row = it.old_versions.get(tx, KEY)?.unwrap();
            it.old.put(tx, OTHER_KEY, &Old { size: 7, ..row });
            it.old_versions.remove(tx, KEY);
            Ok(())
        },
        |it, tx| {
            let mut row = it.old.get(tx, KEY)?.unwrap();
            it.old.put(tx, OTHER_KEY, &row.many.remove(0));
            it.old.put(tx, KEY, &row);
            Ok(())
        },
    ];
    for function in moves {
        let error = alone.write(function).expect_err("the mark would be lost");
        assert!(error.message().contains("moves or replaces a test.Part"), "{error}");
    }
    alone.write(|it, tx| it.old.take(tx, KEY).map(|row| it.old.put(tx, KEY, &row.unwrap())))?;
    assert_eq!(alone.read(|it, view| it.new.get(view, KEY))?, Some(row));
    alone.write(|it, tx| it.old.take(tx, KEY).map(drop))
}

#[test]
fn a_field_that_a_newer_release_repeats_is_not_reduced_to_one_value() {
    let one = |size| New { one: Some(part(size, &[]).into()), ..New::default() }.encode_to_vec();
    let error = stored(&DESCRIPTORS, &New::default()).write(|it, tx| {
        let key = crate::AsKey::<(u64, u64)>::encode(KEY);
        let value = ([one(1), one(2)].concat().into(), breccia_types::kv::Expiry::Never);
        it.old.declared().write_encoded(tx, &key, Some(value))?;
        it.old.get(tx, KEY).map(|row| it.old.put(tx, KEY, &row.unwrap()))
    });
    let error = error.expect_err("one value would be lost");
    assert!(error.message().contains("test.Part.one has several values"), "{error}");
}

#[test]
fn a_row_that_is_too_deep_to_be_read_is_rejected() -> Result<()> {
    let wrap = |inner: New| New { one: Some(inner.into()), ..New::default() };
    let deepest = (0..crate::maps::DEPTH_MAX).fold(New::default(), |inner, _| wrap(inner));
    for descriptors in [DESCRIPTORS.as_slice(), &[]] {
        let mut alone = stored(descriptors, &deepest);
        let error = alone.write(|it, tx| {
            it.new.put(tx, KEY, &wrap(deepest.clone()));
            Ok(())
        });
        let error = error.expect_err("the row could not be read");
        assert!(error.message().contains("more than 100 levels"), "{error}");
        assert_eq!(alone.read(|it, view| it.new.get(view, KEY))?.as_ref(), Some(&deepest));
    }
    Ok(())
}
