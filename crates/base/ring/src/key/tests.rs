use proptest::prelude::*;

use super::*;

fn key<K: Key>(key: impl AsKey<K>) -> Vec<u8> {
    key.encode()
}

#[test]
fn a_key_reads_what_it_was_and_nothing_of_another_type() {
    let encoded = key::<(String, u64, bool)>(("shoe", 300, true));
    assert_eq!(encoded, b"shoe\0\x82\x01\x03\x2c\0\x81\x01\x03\0");
    assert_eq!(Key::decode(&encoded), Some(("shoe".to_owned(), 300_u64, true)));
    assert_eq!(<(String, u64)>::decode(&encoded), None);
    assert_eq!(<(String, u64, bool, u32)>::decode(&encoded), None);
    assert_eq!(<(u64, u64, bool)>::decode(&encoded), None);
    assert_eq!(String::decode(b"shoe"), None, "it has no end");
    assert_eq!(u32::decode(&key::<u64>(u64::MAX)), None, "it is too large");
}

#[test]
fn the_first_component_may_have_parts_and_ends_at_the_first_zero() {
    let encoded = key::<((String, u64), i64)>((("a\0b", 0), -1));
    assert_eq!(first_component(&encoded), b"a\x01\x02b\x01\x01\x80");
    assert_eq!(Key::decode(&encoded), Some((("a\0b".to_owned(), 0_u64), -1_i64)));
    let alone = key::<((String, u64),)>((("a\0b", 0),));
    assert!(encoded.starts_with(&alone));
    assert_eq!(shown(&encoded), r#""a\0b,0/-1""#);
}

#[test]
fn what_is_read_can_be_given_again() {
    let owned = (("host".to_owned(), 7_u64), Down(5_i64), vec![0_u8, 1]);
    let encoded = key::<((String, u64), Down<i64>, Vec<u8>)>(&owned);
    assert_eq!(Key::decode(&encoded), Some(owned));
    let prefix = AsPrefix::<((String, u64), Down<i64>, Vec<u8>)>::encode_prefix((("host", 7),));
    assert!(encoded.starts_with(&prefix));
}

type Owned = (String, i64, Vec<u8>);

fn bytes() -> impl Strategy<Value = Vec<u8>> {
    let byte = prop_oneof![Just(0_u8), Just(1), Just(2), Just(255), any::<u8>()];
    prop::collection::vec(byte, 0..5)
}

fn owned() -> impl Strategy<Value = Owned> {
    let number = prop_oneof![-300..300_i64, any::<i64>(), Just(i64::MIN), Just(i64::MAX)];
    let text = prop::collection::vec(prop::sample::select(vec!['\0', '\u{1}', 'a', 'ü']), 0..4);
    (text.prop_map(String::from_iter), number, bytes())
}

proptest! {
    #[test]
    fn keys_sort_as_their_values_do(a in owned(), b in owned()) {
        let (left, right) = (key::<Owned>(&a), key::<Owned>(&b));
        prop_assert_eq!(left.cmp(&right), a.cmp(&b));
        prop_assert_eq!(Owned::decode(&left), Some(a.clone()));
        let down = |number| key::<(u32, Down<i64>)>((1, Down(number)));
        prop_assert_eq!(down(a.1).cmp(&down(b.1)), b.1.cmp(&a.1));
        let joined = |of: &Owned| key::<((String, i64), Vec<u8>)>(((&of.0, of.1), &of.2));
        prop_assert_eq!(joined(&a).cmp(&joined(&b)), a.cmp(&b));
    }

    #[test]
    fn no_bytes_make_it_panic(bytes in prop::collection::vec(any::<u8>(), 0..20)) {
        let _ = <((String, i64), Down<u32>, Vec<u8>)>::decode(&bytes);
        let _ = shown(&bytes);
    }
}
