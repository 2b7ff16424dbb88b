//! Packed rows, beside the JSON rows that their tables stored earlier.

use breccia_schema::{PackedRow, Presenter};
use proptest::collection::vec;
use proptest::prelude::any;

use super::*;

fn rename(from: &str, to: &str) -> Alteration {
    Alteration::RenameColumn { from: from.into(), to: to.into() }
}

/// The table has swapped the names `n` and `note`, and has added `x` with the default 7.
fn swapped() -> Schema {
    let add = Alteration::AddColumn { column: column(0, "x", Type::INT4), fill: Some("7".into()) };
    stock().alter(&[rename("n", "t"), rename("note", "n"), rename("t", "note"), add]).unwrap()
}

fn shown(codec: &RowCodec, row: &[u8]) -> String {
    String::from_utf8(codec.show(b"k", row).unwrap().into_owned()).unwrap()
}

#[test]
fn a_put_has_the_present_names_and_a_stored_row_has_the_former_ones() {
    let mut codec = RowCodec::new(Arc::new(swapped()));
    let old = br#"{"id":"k","n":1,"note":"a"}"#;
    let new = Bytes::from_static(br#"{"id":"k","note":1,"n":"a","x":7}"#);
    assert_eq!(codec.admit_sent(b"k", old).unwrap_err().state, "22P02");
    let packed = codec.admit_sent(b"k", &new).unwrap().unwrap();
    assert_eq!(codec.admit(b"k", old), Ok(Some(packed.clone())));
    assert_eq!(codec.admit(b"k", &packed), Ok(None));
    assert_eq!(codec.admit_sent(b"k", &packed).unwrap_err().state, "22P02");
    for row in [&old[..], &packed] {
        assert_eq!(shown(&codec, row), new);
        assert!(codec.is_same_as_sent(row, &new));
        assert!(!codec.is_same_as_sent(row, &Bytes::from_static(old)));
        let add = [Assignment { column: 1, program: on_n("+", Program::Argument(0)) }];
        let updated = codec.assign(b"k", row, &add, &[Value::Int(2)]).unwrap();
        assert_eq!(shown(&codec, &updated), r#"{"id":"k","note":3,"n":"a","x":7}"#);
    }
    // Only a row that is older than a column has its default.
    let sparse = codec.admit_sent(b"k", br#"{ "n": "a", "id": "k" }"#).unwrap().unwrap();
    assert_eq!(shown(&codec, &sparse), r#"{"id":"k","n":"a"}"#);
}

#[test]
fn a_conversion_changes_the_default_of_rows_that_are_older_than_their_column() {
    let retype = Alteration::Retype { name: "x".into(), ty: Type::TEXT, modifier: Modifier::NONE };
    let checking = swapped().alter(&[retype]).unwrap();
    let row = br#"{"id":"k"}"#;
    assert!(RowCodec::new(Arc::new(checking.clone())).admit(b"k", row).is_ok());
    let mut codec = RowCodec::new(Arc::new(checking.advanced()));
    let rewritten = codec.rewrite_in_pass(row).unwrap().unwrap();
    assert_eq!(shown(&codec, &rewritten), r#"{"id":"k","x":"7"}"#);
}

#[test]
fn only_a_packed_table_stores_nan() {
    let schema =
        Schema::new(vec![column(1, "a", Type::FLOAT8)], Vec::new(), Key::Generated).unwrap();
    let row = r#"{"a":"NaN"}"#;
    assert_eq!(admit(&schema, row), "0A000");
    let mut codec = RowCodec::new(Arc::new(Schema { is_packed: true, ..schema }));
    let packed = codec.admit_sent(b"k", row.as_bytes()).unwrap().unwrap();
    assert_eq!(shown(&codec, &packed), row);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 4_000, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn no_damage_makes_a_reader_panic_and_all_readers_reject_a_wrong_length(
        damage in vec((0..24_usize, any::<u8>()), 0..4),
        length in 1..32_usize,
    ) {
        let schema = Arc::new(swapped());
        let mut codec = RowCodec::new(Arc::clone(&schema));
        let sent = r#"{"id":"k","note":10,"n":"ü€","x":null}"#;
        let mut row = codec.admit_sent(b"k", sent.as_bytes()).unwrap().unwrap();
        let whole_length = row.len();
        // Most cases keep their length, so that they pass the check of the header.
        if length % 4 == 0 {
            row.resize(length, b'0');
        }
        let has_only_wrong_length = damage.is_empty() && row.len() != whole_length;
        for (at, byte) in damage {
            row.get_mut(at).into_iter().for_each(|place| *place = byte);
        }
        let mut cells = CellReader::default();
        for column in &schema.columns {
            cells.push(&column.name, column.mirror_type(), Some(column.locator()));
        }
        let results = [
            PackedRow::parse(&row).is_ok(),
            codec.admit(b"k", &row).is_ok(),
            codec.decode(b"k", &row).is_ok(),
            cells.read(&row).is_ok(),
            Presenter::of(&schema).unwrap().show(&row).is_ok(),
        ];
        assert!(!has_only_wrong_length || results == [false; 5], "{row:?}: {results:?}");
    }
}
