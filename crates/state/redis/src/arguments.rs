//! The arguments of a command, as views into the received bytes.

use bytes::Bytes;

/// The position of an argument, as a half-open range of bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ArgumentRange {
    /// The offset of the first byte.
    pub(crate) start: usize,
    /// The offset after the last byte.
    pub(crate) end: usize,
}

/// The arguments of one command, its name first. Nothing is copied: [`Arguments::bytes`]
/// shares the memory that was read into.
#[derive(Clone, Copy)]
pub(crate) struct Arguments<'a> {
    chunk: &'a Bytes,
    places: &'a [ArgumentRange],
}

impl<'a> Arguments<'a> {
    /// The arguments at these places of a chunk.
    pub(crate) const fn new(chunk: &'a Bytes, places: &'a [ArgumentRange]) -> Self {
        Self { chunk, places }
    }

    /// The number of arguments, including the command name.
    pub(crate) const fn len(&self) -> usize {
        self.places.len()
    }

    /// The argument at a position; empty beyond the last.
    pub(crate) fn get(&self, at: usize) -> &'a [u8] {
        match self.places.get(at) {
            Some(place) => self.chunk.get(place.start..place.end).unwrap_or_default(),
            None => &[],
        }
    }

    /// The argument at a position, as an owned slice; empty beyond the last.
    pub(crate) fn bytes(&self, at: usize) -> Bytes {
        match self.places.get(at) {
            Some(place) if place.start < place.end && place.end <= self.chunk.len() => {
                self.chunk.slice(place.start..place.end)
            }
            _ => Bytes::new(),
        }
    }

    /// The arguments from a position on.
    pub(crate) fn from(&self, first: usize) -> impl ExactSizeIterator<Item = &'a [u8]> + use<'a> {
        let all = *self;
        (first..self.len()).map(move |at| all.get(at))
    }

    /// The arguments from a position on, as owned slices.
    pub(crate) fn bytes_from(&self, first: usize) -> impl Iterator<Item = Bytes> + use<'a> {
        let all = *self;
        (first..self.len()).map(move |at| all.bytes(at))
    }

    /// The total size of the arguments, in bytes.
    pub(crate) fn size(&self) -> usize {
        self.places.iter().map(|place| place.end - place.start).sum()
    }

    /// Whether the argument at a position is this word, in any case.
    pub(crate) fn is(&self, at: usize, word: &str) -> bool {
        self.get(at).eq_ignore_ascii_case(word.as_bytes())
    }
}

/// Arguments that own their bytes.
#[derive(Debug)]
pub(crate) struct Words {
    chunk: Bytes,
    places: Vec<ArgumentRange>,
}

impl Words {
    /// Copies words, the first of which is the command's name.
    pub(crate) fn new<W: AsRef<[u8]>>(words: &[W]) -> Self {
        let mut chunk = Vec::new();
        let mut places = Vec::new();
        for word in words {
            let start = chunk.len();
            chunk.extend_from_slice(word.as_ref());
            places.push(ArgumentRange { start, end: chunk.len() });
        }
        Self { chunk: chunk.into(), places }
    }

    /// The arguments.
    pub(crate) fn arguments(&self) -> Arguments<'_> {
        Arguments::new(&self.chunk, &self.places)
    }
}
