//! The parts of keys: text, bytes, integers and `bool`. Each can also be a key by itself.

use bytes::Bytes;

use super::{
    AsFirst, AsKey, AsPart, Down, END, First, Key, Part, components, escape, put_number,
    take_number, unescape,
};

/// Makes a type usable as a part, a first component and a key, passed in any of the listed forms.
macro_rules! part {
    ($type:ty, $take:expr, $put:expr, $show:expr, $parse:expr, $($form:ty),+) => {
        impl Part for $type {
            fn take(raw: &[u8]) -> Option<Self> {
                $take(raw)
            }

            fn show(&self) -> String {
                $show(self)
            }

            fn parse(text: &str) -> Option<Self> {
                $parse(text)
            }

            fn part_type() -> Option<&'static str> {
                Some(stringify!($type))
            }
        }

        impl First for $type {
            fn take_first(component: &[u8]) -> Option<Self> {
                Self::take(&unescape(component)?)
            }

            fn show_first(component: &[u8]) -> Option<String> {
                Some(Self::take_first(component)?.show())
            }

            fn parse_first(text: &str) -> Option<Vec<u8>> {
                let mut component = Vec::new();
                AsPart::<$type>::put(Self::parse(text)?, &mut component);
                Some(component)
            }

            fn first_types() -> Option<Vec<&'static str>> {
                Some(vec![Self::part_type()?])
            }
        }

        impl Key for $type {
            fn decode(key: &[u8]) -> Option<Self> {
                let mut components = components(key)?;
                let part = Self::take_first(components.next()?)?;
                components.next().is_none().then_some(part)
            }

            fn show_key(key: &[u8]) -> Option<String> {
                Some(Self::decode(key)?.show())
            }

            fn parse_key(text: &str) -> Option<Vec<u8>> {
                let mut key = Self::parse_first(text)?;
                key.push(END);
                Some(key)
            }

            fn key_types() -> Option<Vec<Vec<&'static str>>> {
                Some(vec![Self::first_types()?])
            }
        }

        $(
            impl AsPart<$type> for $form {
                fn put(self, to: &mut Vec<u8>) {
                    let mut raw = Vec::new();
                    $put(&self, &mut raw);
                    escape(&raw, to);
                }
            }

            impl AsFirst<$type> for $form {
                fn put_first(self, to: &mut Vec<u8>) {
                    AsPart::<$type>::put(self, to);
                }
            }

            impl AsKey<$type> for $form {
                fn encode(self) -> Vec<u8> {
                    let mut key = Vec::new();
                    AsPart::<$type>::put(self, &mut key);
                    key.push(END);
                    key
                }
            }
        )+
    };
}

fn put_text(text: &(impl AsRef<str> + ?Sized), to: &mut Vec<u8>) {
    to.extend(text.as_ref().as_bytes());
}

fn put_bytes(bytes: &(impl AsRef<[u8]> + ?Sized), to: &mut Vec<u8>) {
    to.extend(bytes.as_ref());
}

/// Formats bytes as text if they are printable, and in hexadecimal otherwise.
fn show_bytes(bytes: &(impl AsRef<[u8]> + ?Sized)) -> String {
    match std::str::from_utf8(bytes.as_ref()) {
        Ok(text) if !text.contains(char::is_control) => text.to_owned(),
        _ => hex::encode(bytes),
    }
}

part!(
    String,
    |raw: &[u8]| String::from_utf8(raw.to_vec()).ok(),
    put_text,
    String::clone,
    |text: &str| Some(text.to_owned()),
    String,
    &String,
    &str,
    &&str
);
part!(
    Vec<u8>,
    |raw: &[u8]| Some(raw.to_vec()),
    put_bytes,
    show_bytes,
    |text: &str| Some(text.as_bytes().to_vec()),
    Vec<u8>,
    &Vec<u8>,
    &[u8],
    &Bytes
);
part!(
    Bytes,
    |raw: &[u8]| Some(Bytes::copy_from_slice(raw)),
    put_bytes,
    show_bytes,
    |text: &str| Some(Bytes::copy_from_slice(text.as_bytes())),
    Bytes,
    &Bytes,
    &[u8]
);

/// An integer, owned or borrowed.
trait Whole {
    fn wide(&self) -> i128;
}

impl<T: Whole> Whole for &T {
    fn wide(&self) -> i128 {
        (*self).wide()
    }
}

impl<T: Whole> Whole for Down<T> {
    fn wide(&self) -> i128 {
        self.0.wide()
    }
}

fn put_whole(number: &impl Whole, to: &mut Vec<u8>) {
    put_number(number.wide(), to);
}

fn put_down(number: &impl Whole, to: &mut Vec<u8>) {
    let mut raw = Vec::new();
    put_whole(number, &mut raw);
    to.extend(raw.iter().map(|byte| !byte));
}

fn take_down<T: Part>(raw: &[u8]) -> Option<Down<T>> {
    let raw: Vec<u8> = raw.iter().map(|byte| !byte).collect();
    T::take(&raw).map(Down)
}

macro_rules! whole {
    ($($type:ty, $narrow:expr;)+) => {$(
        impl Whole for $type {
            fn wide(&self) -> i128 {
                i128::from(*self)
            }
        }

        part!(
            $type,
            |raw: &[u8]| take_number(raw).and_then($narrow),
            put_whole,
            ToString::to_string,
            |text: &str| text.parse().ok(),
            $type,
            &$type
        );
        part!(
            Down<$type>,
            take_down,
            put_down,
            |down: &Self| down.0.to_string(),
            |text: &str| text.parse().ok().map(Down),
            Down<$type>,
            &Down<$type>
        );
    )+};
}

whole! {
    u32, |number| Self::try_from(number).ok();
    u64, |number| Self::try_from(number).ok();
    i32, |number| Self::try_from(number).ok();
    i64, |number| Self::try_from(number).ok();
    bool, |number| (number == 0 || number == 1).then_some(number == 1);
}
