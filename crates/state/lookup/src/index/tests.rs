//! The choice of an index, and the entries within its bounds.

use breccia_shard::cells::Scalar;
use breccia_shard::entries::{put_row_key, put_value};
use breccia_types::{Column, ColumnType, IndexColumn, IndexId, TableId, TableOptions};

use super::*;
use crate::Comparison;
use crate::limits::LOOKUP_RANGES_MAX;

/// Parses tests such as `a >= 1` and `s like x%`, joined by `and` and `or`.
fn condition(text: &str) -> Condition {
    if text.contains(" or ") {
        return Condition::Any(text.split(" or ").map(condition).collect());
    }
    if text.contains(" and ") {
        return Condition::All(text.split(" and ").map(condition).collect());
    }
    let words: Vec<_> = text.split(' ').collect();
    let [column, operator, value] = words[..] else { return Condition::Unknown };
    let comparison = match operator {
        "is" => return Condition::IsNull(column.into()),
        "not" => return Condition::IsNotNull(column.into()),
        "like" => return Condition::like(column, &expanded(value)),
        "=" => Comparison::Equal,
        "<" => Comparison::Less,
        "<=" => Comparison::LessOrEqual,
        ">" => Comparison::Greater,
        _ => Comparison::GreaterOrEqual,
    };
    Condition::Compare { column: column.into(), comparison, value: scalar(value) }
}

fn scalar(text: &str) -> Scalar<'static> {
    match text.parse() {
        Ok(integer) => Scalar::Integer(integer),
        Err(_) if text == "null" => Scalar::Null,
        Err(_) => Scalar::Text(expanded(text).into()),
    }
}

/// Replaces `~` with a text that is too long for an entry.
fn expanded(text: &str) -> String {
    text.replace('~', &"z".repeat(300))
}

/// Ranks indexes such as `"a,s b"`. An order comes with a limit of five rows.
fn ranked(indexes: &str, condition: &Condition, order: &str) -> Result<Vec<Lookup>, NoIndex> {
    let types = [("a", ColumnType::Integer), ("b", ColumnType::Integer), ("s", ColumnType::Text)];
    let columns =
        types.map(|(name, column_type)| Column { name: name.into(), column_type, nullable: true });
    let index = |name: &str| Index {
        id: IndexId::new(1),
        name: name.into(),
        columns: name.split(',').map(|column| IndexColumn::of(column, &columns)).collect(),
    };
    let indexes: Vec<_> = indexes.split_whitespace().map(index).collect();
    let key =
        |it: &str| SortKey { column: Some(it.into()), is_descending: false, nulls_first: false };
    let top = Top { order: order.split_whitespace().map(key).collect(), rows: 5 };
    let options = TableOptions { columns: columns.to_vec(), ..TableOptions::default() };
    let table = Table::new(TableId::new(16), "t".into(), options);
    Lookup::ranked(&table, &indexes, condition, (!order.is_empty()).then_some(&top))
}

fn choose(indexes: &str, condition: &Condition, order: &str) -> Result<Lookup, NoIndex> {
    ranked(indexes, condition, order).map(|mut lookups| lookups.remove(0))
}

#[test]
fn an_alternative_must_use_another_column_or_a_limit() {
    for (filter, order, expected) in [
        ("a = 1 and b > 2", "b", "a,b"),
        ("a = 1 and s > x", "", "a s"),
        ("a = 1", "s", "a s"),
        ("a = 1 and b > 2 and b < 9", "_key", "a,b a"),
    ] {
        let lookups = ranked("a,b a b s", &condition(filter), order).expect(filter);
        let names: Vec<_> = lookups.iter().map(Lookup::name).collect();
        assert_eq!(names.join(" "), expected, "{filter}");
    }
}

#[test]
fn the_index_that_serves_most_of_a_query_is_chosen() {
    for (indexes, filter, order, expected) in [
        ("a,b a b", "a = 1", "", "a: 1 range"),
        ("a,b a b", "a = 1 and b > 2", "", "a,b: 1 range"),
        ("a,b a b", "a = 1", "b", "a,b: 1 range, in order until 5 rows match"),
        ("a,b", "a = 1 or a = 5", "b", "a,b: 2 ranges, in order until 5 rows match"),
        ("a,b", "a > 1", "b", "a,b: 1 range"),
        ("a b", "a = 1", "b", "a: 1 range"),
        ("a b", "a > 1 and a < 9", "b", "a: 1 range"),
        ("a b", "a > 1", "b", "b: 1 range, in order until 5 rows match"),
        ("a", "a > 1 or a = 1 and _key > k", "a _key", "a: 1 range, in order until 5 rows match"),
        ("a", "a = 1 and a = 2", "", "a: 0 ranges"),
    ] {
        let lookup = choose(indexes, &condition(filter), order).expect(filter);
        assert_eq!(lookup.to_string(), expected, "{filter}");
    }
    let unrestricted = |columns: &str| NoIndex::Unrestricted { columns: columns.into() };
    for (indexes, filter, order, expected) in [
        ("", "a = 1", "", NoIndex::Missing),
        ("a,b", "b = 1", "b", unrestricted("a")),
        ("a a,s b", "a = 1 or b = 1", "", unrestricted("a or b")),
        ("a", "a not null", "_key", unrestricted("a")),
        ("a,gone", "a = 1", "", NoIndex::Disabled { name: "a,gone".into() }),
    ] {
        assert_eq!(choose(indexes, &condition(filter), order).err(), Some(expected), "{filter}");
    }
}

#[test]
fn bounds_contain_the_matching_entries_and_few_others() {
    // Each row is `a s _key`, and `~` stands for a text that is cut.
    let rows = "-1 x k, 1 x k1, 1 x k10, 1 x k2, 1 xy l, 1 y m, 1 ~b n, 1 null o, 2 x p, null x q";
    for (filter, expected) in [
        ("a = 2 or a = -1 or a = null", "k p"),
        ("a > 1", "p"),
        ("a < 1", "k"),
        ("a is null", "q"),
        ("a is null and s < x", ""),
        ("a >= 2 or a is null", "p q"),
        ("a = 1 and s is null", "o"),
        ("a = 1 and s like x%", "k1 k10 k2 l"),
        ("a = 1 and s like x\\%", ""),
        ("a = 1 and s > x and s <= y", "l m"),
        ("a = 1 and s > ~a", "n"),
        ("a = 1 and s > y and s < ~c", "n"),
        ("a = 1 and s like ~%", "n"),
        ("a = 1 and s = x and _key > k1", "k10 k2"),
        ("a = 1 and s >= x and _key > k10", "k2 l m n"),
        ("a < 1 or a = 1 and s = x and _key <= k1", "k k1"),
        ("a = 2 and unknown and b = 3", "p"),
    ] {
        let sent = serde_json::to_vec(&choose("a,s", &condition(filter), "").expect(filter));
        let lookup: Lookup = serde_json::from_slice(&sent.unwrap()).unwrap();
        let found = rows.split(", ").filter_map(|row| {
            let (values, key) = row.rsplit_once(' ')?;
            let mut entry = Prefix::new(lookup.index.id).as_bytes().to_vec();
            for value in values.split(' ') {
                put_value(&mut entry, &scalar(value));
            }
            put_row_key(&mut entry, key.as_bytes());
            entry.extend([0x3f, 0xff]);
            let mut spans = lookup.runs.iter().flat_map(|run| &run.spans);
            spans.any(|span| span.lower <= entry && entry < span.upper).then_some(key)
        });
        assert_eq!(found.collect::<Vec<_>>().join(" "), expected, "{filter}");
    }
}

#[test]
fn long_lists_are_widened_from_the_last_column() {
    let list = |column: &str, count: usize| {
        Condition::Any((0..count).map(|at| condition(&format!("{column} = {}", 2 * at))).collect())
    };
    let shown = |condition: Condition| choose("a,b", &condition, "").unwrap().to_string();
    assert_eq!(shown(Condition::All(vec![list("b", 3), list("a", 4)])), "a,b: 12 ranges");
    assert_eq!(shown(Condition::All(vec![list("b", 90), list("a", 100)])), "a,b: 100 ranges");
    assert_eq!(shown(list("a", LOOKUP_RANGES_MAX + 1)), "a,b: 1 range");
}
