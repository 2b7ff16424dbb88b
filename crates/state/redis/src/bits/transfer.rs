//! The members of the [parts](crate::transfer) of a bitmap that is too long to be a value.
//!
//! ```text
//! {"offset":2048,"value":{"base64":"gA=="}}
//! {"length":125000001}
//! ```

use breccia_store::collection::{Body, json, malformed};
use breccia_types::limits::RESP_BULK_BYTES_MAX;
use serde_json::Value as Json;

use super::paged::{Source, new_pages, write_pages};
use crate::collection::elements::position_of;
use crate::collection::{Collection, continue_if};
use crate::rows::{Outcome, Rows};
use crate::transfer::{Page, field, invalid};

/// The number of pieces in a part, which then has at most about 1 MiB of JSON.
const PIECES_MAX: usize = 160;

/// Reads pieces that are not all zeros. The position is the offset of the next one.
pub(crate) fn export_page(
    rows: &Rows<'_, '_>,
    bitmap: &Collection,
    position: &[u8],
    count: usize,
) -> Outcome<Page> {
    let Body::Large(large) = &bitmap.head.body else { return Err(malformed().into()) };
    let start = usize::try_from(position_of(position)).unwrap_or(usize::MAX);
    let (mut objects, mut next) = (Vec::new(), None);
    Source::Paged(rows, large).visit(&(start..large.count), |offset, piece| {
        if objects.len() >= count.min(PIECES_MAX) {
            next = Some((offset as u64).to_be_bytes().to_vec());
        } else {
            let mut object = format!(r#"{{"offset":{offset},"value":"#).into_bytes();
            json::put_bytes(&mut object, piece);
            object.push(b'}');
            objects.push(object);
        }
        continue_if(next.is_none())
    })?;
    if next.is_none() {
        objects.push(format!(r#"{{"length":{}}}"#, large.count).into_bytes());
    }
    Ok((objects, next))
}

/// Stores a piece, or extends the bitmap to a length.
pub(crate) fn import_member(
    rows: &mut Rows<'_, '_>,
    bitmap: &mut Collection,
    member: &Json,
) -> Outcome {
    if matches!(bitmap.head.body, Body::Small(_)) {
        bitmap.head.body = Body::Large(new_pages(rows, &bitmap.key)?);
    }
    let Body::Large(large) = &mut bitmap.head.body else { return Ok(()) };
    let number = |name| usize::try_from(member.get(name)?.as_u64()?).ok();
    let (offset, value) = match (number("length"), number("offset")) {
        (Some(length), _) => (length, Default::default()),
        (None, Some(offset)) => (offset, field(member, "value")?),
        (None, None) => return Err(invalid("each member needs an \"offset\" or a \"length\"")),
    };
    if offset.saturating_add(value.len()) > RESP_BULK_BYTES_MAX {
        return Err(invalid("a bitmap can have at most 512 MiB"));
    }
    write_pages(rows, large, offset, &value)?;
    large.count = large.count.max(offset);
    Ok(())
}
