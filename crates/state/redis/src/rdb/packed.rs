//! The sequences that Redis packs into one string. Numbers in their headers are little-endian.
//!
//! ```text
//! listpack   bytes u32 | count u16 | (element | its size, readable backward)* | ff
//! ziplist    bytes u32 | last offset u32 | count u16 | (previous size | element)* | ff
//! intset     width u32 | count u32 | integer*
//! ```

use bytes::Bytes;

use super::{Reader, require};
use crate::error::ReplyError;
use crate::number::parse_integer;

const END: u8 = 0xff;
/// The count of a listpack or a ziplist with too many elements for its header.
const UNKNOWN_COUNT: u16 = u16::MAX;
const LISTPACK_HEADER_BYTES: usize = 6;

/// The format of a sequence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Packing {
    Listpack,
    /// The predecessor of the listpack, which Redis wrote before version 7.
    Ziplist,
    Intset,
}

/// The unread elements of a sequence. Integers are returned as text.
pub(crate) struct Elements {
    packing: Packing,
    from: Reader,
    /// The size of an element of an intset, in bytes.
    width: usize,
    /// The number of unread elements, if the header has a count.
    unread: Option<u32>,
}

impl Elements {
    pub(crate) fn new(packing: Packing, mut packed: Bytes) -> Result<Self, ReplyError> {
        let bytes = packed.len();
        if packing != Packing::Intset {
            require(packed.last() == Some(&END))?;
            packed.truncate(bytes - 1);
        }
        let mut from = Reader::new(packed);
        let size = u32::from_le_bytes(from.chunk()?) as usize;
        if packing == Packing::Intset {
            require(matches!(size, 2 | 4 | 8))?;
            let unread = Some(u32::from_le_bytes(from.chunk()?));
            return Ok(Self { packing, from, width: size, unread });
        }
        require(size == bytes)?;
        if packing == Packing::Ziplist {
            from.chunk::<4>()?;
        }
        let count = u16::from_le_bytes(from.chunk()?);
        Ok(Self {
            packing,
            from,
            width: 0,
            unread: (count != UNKNOWN_COUNT).then_some(count.into()),
        })
    }

    /// Whether the header or the remaining bytes call for another element.
    pub(crate) fn has_more(&self) -> bool {
        !self.from.is_empty() || self.unread.is_some_and(|unread| unread > 0)
    }

    /// Reads an element, which must exist.
    pub(crate) fn string(&mut self) -> Result<Bytes, ReplyError> {
        if let Some(unread) = &mut self.unread {
            *unread = unread.checked_sub(1).ok_or(ReplyError::DumpFormat)?;
        }
        match self.packing {
            Packing::Listpack => listpack_element(&mut self.from),
            Packing::Ziplist => ziplist_element(&mut self.from),
            Packing::Intset => self.from.decimal(self.width),
        }
    }

    /// Reads an element that must be an integer in the range of `T`.
    pub(crate) fn integer<T: TryFrom<i64>>(&mut self) -> Result<T, ReplyError> {
        parse_integer(&self.string()?)
            .and_then(|it| it.try_into().ok())
            .ok_or(ReplyError::DumpFormat)
    }
}

fn listpack_element(from: &mut Reader) -> Result<Bytes, ReplyError> {
    let before = from.remaining();
    let element = match from.byte()? {
        first @ 0..0x80 => first.to_string().into(),
        first @ 0x80..0xc0 => from.take(first & 0x3f)?,
        first @ 0xc0..0xe0 => {
            (i16::from_be_bytes([first, from.byte()?]) << 3 >> 3).to_string().into()
        }
        first @ 0xe0..0xf0 => {
            let length = u16::from_be_bytes([first & 0x0f, from.byte()?]);
            from.take(length)?
        }
        0xf0 => {
            let length = u32::from_le_bytes(from.chunk()?);
            from.take(length)?
        }
        0xf1 => from.decimal(2)?,
        0xf2 => from.decimal(3)?,
        0xf3 => from.decimal(4)?,
        0xf4 => from.decimal(8)?,
        _ => return Err(ReplyError::DumpFormat),
    };
    let (size, mut stated) = ((before - from.remaining()) as u64, 0);
    while stated < size {
        stated = stated << 7 | u64::from(from.byte()? & 0x7f);
    }
    require(stated == size).map(|()| element)
}

fn ziplist_element(from: &mut Reader) -> Result<Bytes, ReplyError> {
    if from.byte()? == 0xfe {
        from.chunk::<4>()?;
    }
    match from.byte()? {
        first @ 0..=0x80 => {
            let length = from.number_from(first)?;
            from.take(length)
        }
        0xfe => from.decimal(1),
        0xc0 => from.decimal(2),
        0xf0 => from.decimal(3),
        0xd0 => from.decimal(4),
        0xe0 => from.decimal(8),
        first @ 0xf1..=0xfd => Ok((first - 0xf1).to_string().into()),
        _ => Err(ReplyError::DumpFormat),
    }
}

/// A listpack that is being written. It must stay below 256 MiB.
#[derive(Default)]
pub(crate) struct Listpack {
    elements: Vec<u8>,
    count: u16,
}

impl Listpack {
    pub(crate) fn string(&mut self, string: &[u8]) {
        let [low, high, third, fourth, ..] = string.len().to_le_bytes();
        match string.len() {
            0..0x40 => self.push(&[0x80 | low], string),
            0x40..0x1000 => self.push(&[0xe0 | high, low], string),
            _ => self.push(&[0xf0, low, high, third, fourth], string),
        }
    }

    pub(crate) fn count(&mut self, count: usize) {
        self.integer((count as u64).cast_signed());
    }

    pub(crate) fn integer(&mut self, number: i64) {
        let bytes @ [low, high, ..] = number.to_le_bytes();
        match number {
            0..0x80 => self.push(&[low], &[]),
            _ if i16::try_from(number).is_ok() => self.push(&[0xf1], &[low, high]),
            _ => self.push(&[0xf4], &bytes),
        }
    }

    fn push(&mut self, header: &[u8], data: &[u8]) {
        self.elements.extend_from_slice(header);
        self.elements.extend_from_slice(data);
        let size = header.len() + data.len();
        // Redis 7.0 adds the third and fourth group of seven bits one size earlier than necessary.
        let highest = [0x80, 0x3fff, 0x1f_ffff].iter().filter(|least| size >= **least).count();
        for group in (0..=highest).rev() {
            let [bits, ..] = (size >> (7 * group)).to_le_bytes();
            self.elements.push(if group == highest { bits } else { bits | 0x80 });
        }
        self.count = self.count.saturating_add(1);
    }

    pub(crate) fn finish(self) -> Vec<u8> {
        let bytes =
            u32::try_from(LISTPACK_HEADER_BYTES + self.elements.len() + 1).unwrap_or(u32::MAX);
        [&bytes.to_le_bytes()[..], &self.count.to_le_bytes(), &self.elements, &[END]].concat()
    }
}
