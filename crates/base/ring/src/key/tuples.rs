//! Keys with several components, and first components with several parts.

use super::{
    AsFirst, AsKey, AsPart, AsPrefix, END, ESCAPE, First, JOINT, Key, Part, StartsWith, components,
    escape, parts, unescape,
};

/// Tuples as first components.
macro_rules! joined {
    ($(($part:ident, $form:ident, $at:tt)),+) => {
        impl<$($part: Part),+> First for ($($part,)+) {
            fn take_first(component: &[u8]) -> Option<Self> {
                let mut parts = parts(component).into_iter();
                let first = ($($part::take(&unescape(parts.next()?)?)?,)+);
                parts.next().is_none().then_some(first)
            }

            fn show_first(component: &[u8]) -> Option<String> {
                let mut parts = parts(component).into_iter();
                let shown = [$($part::take(&unescape(parts.next()?)?)?.show(),)+];
                parts.next().is_none().then(|| shown.join(","))
            }

            fn parse_first(text: &str) -> Option<Vec<u8>> {
                let mut texts = text.splitn([$($at),+].len(), ',');
                let first = ($($part::parse(texts.next()?)?,)+);
                let mut component = Vec::new();
                first.put_first(&mut component);
                Some(component)
            }

            fn first_types() -> Option<Vec<&'static str>> {
                Some(vec![$($part::part_type()?),+])
            }
        }

        impl<$($part, $form: AsPart<$part>),+> AsFirst<($($part,)+)> for ($($form,)+) {
            fn put_first(self, to: &mut Vec<u8>) {
                $(
                    if $at > 0 {
                        to.extend([ESCAPE, JOINT]);
                    }
                    self.$at.put(to);
                )+
            }
        }

        impl<$($part),+> AsFirst<($($part,)+)> for &($($part,)+)
        where
            $(for<'r> &'r $part: AsPart<$part>),+
        {
            fn put_first(self, to: &mut Vec<u8>) {
                AsFirst::<($($part,)+)>::put_first(($(&self.$at,)+), to);
            }
        }
    };
}

joined!((A, X, 0), (B, Y, 1));
joined!((A, X, 0), (B, Y, 1), (C, Z, 2));

/// Tuples as keys.
macro_rules! key {
    ($first:ident, $form:ident $(, ($part:ident, $part_form:ident, $at:tt))*) => {
        impl<$first: First, $($part: Part),*> Key for ($first, $($part,)*) {
            fn decode(key: &[u8]) -> Option<Self> {
                let mut components = components(key)?;
                let key = (
                    $first::take_first(components.next()?)?,
                    $($part::take(&unescape(components.next()?)?)?,)*
                );
                components.next().is_none().then_some(key)
            }

            fn show_key(key: &[u8]) -> Option<String> {
                let mut components = components(key)?;
                let shown = [
                    $first::show_first(components.next()?)?,
                    $($part::take(&unescape(components.next()?)?)?.show(),)*
                ];
                components.next().is_none().then(|| shown.join("/"))
            }

            fn parse_key(text: &str) -> Option<Vec<u8>> {
                let mut texts = text.splitn([0, $($at),*].len(), '/');
                let mut key = $first::parse_first(texts.next()?)?;
                key.push(END);
                $(
                    $part::parse(texts.next()?)?.put(&mut key);
                    key.push(END);
                )*
                Some(key)
            }

            fn key_types() -> Option<Vec<Vec<&'static str>>> {
                Some(vec![$first::first_types()?, $(vec![$part::part_type()?],)*])
            }
        }

        impl<$first, $($part,)* $form: AsFirst<$first>, $($part_form: AsPart<$part>),*>
            AsKey<($first, $($part,)*)> for ($form, $($part_form,)*)
        {
            fn encode(self) -> Vec<u8> {
                let mut key = Vec::new();
                self.0.put_first(&mut key);
                key.push(END);
                $(
                    self.$at.put(&mut key);
                    key.push(END);
                )*
                key
            }
        }

        impl<$first, $($part),*> AsKey<($first, $($part,)*)> for &($first, $($part,)*)
        where
            for<'r> &'r $first: AsFirst<$first>,
            $(for<'r> &'r $part: AsPart<$part>),*
        {
            fn encode(self) -> Vec<u8> {
                AsKey::<($first, $($part,)*)>::encode((&self.0, $(&self.$at,)*))
            }
        }
    };
}

key!(F, W);
key!(F, W, (A, X, 1));
key!(F, W, (A, X, 1), (B, Y, 2));
key!(F, W, (A, X, 1), (B, Y, 2), (C, Z, 3));

impl<K: Key> AsPrefix<K> for () {
    fn encode_prefix(self) -> Vec<u8> {
        Vec::new()
    }
}

/// Keys whose first component is text.
macro_rules! text {
    ($($key:ty $(, $part:ident)*;)+) => {$(
        impl<$($part),*> AsPrefix<$key> for StartsWith<'_>
        where
            $key: Key,
        {
            fn encode_prefix(self) -> Vec<u8> {
                let mut prefix = Vec::new();
                escape(self.0.as_bytes(), &mut prefix);
                prefix
            }
        }
    )+};
}

text! {
    String;
    (String, A), A;
    (String, A, B), A, B;
    (String, A, B, C), A, B, C;
}

/// The first components of keys, or all of them.
macro_rules! prefix {
    ($(($part:ident, $form:ident)),*; $($rest:ident),*) => {
        impl<F, $($part,)* $($rest,)* W: AsFirst<F>, $($form: AsPart<$part>),*>
            AsPrefix<(F, $($part,)* $($rest,)*)> for (W, $($form,)*)
        where
            (F, $($part,)* $($rest,)*): Key,
        {
            fn encode_prefix(self) -> Vec<u8> {
                AsKey::<(F, $($part,)*)>::encode(self)
            }
        }
    };
}

prefix!(; A);
prefix!(; A, B);
prefix!(; A, B, C);
prefix!((A, X); B);
prefix!((A, X); B, C);
prefix!((A, X), (B, Y); C);
prefix!((A, X););
prefix!((A, X), (B, Y););
prefix!((A, X), (B, Y), (C, Z););
