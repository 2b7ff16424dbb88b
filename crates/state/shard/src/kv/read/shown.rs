//! Reads the rows of a packed table as JSON. The limits on a reply apply to that form, which can be
//! much larger or smaller than the stored one.

use breccia_store::{Reader, TableReader};
use breccia_types::Timestamp;
use breccia_types::kv::{History, Page, Row, Scanned, Version, page_rows};
use breccia_types::limits::PAGE_BYTES_MAX;
use breccia_types::read::{KvRead, KvReadReply, ReadOperation};
use bytes::Bytes;

use super::{page, page_bounds, read_stored, version_page};
use crate::service::ReadError;
use crate::typed::Shown;

pub(super) fn read(
    shard: &dyn Reader,
    now: Timestamp,
    read: &KvRead,
    shown: &Shown,
) -> Result<KvReadReply, ReadError> {
    let table = TableReader::new(shard, read.table, now);
    let show_row = |row: &mut Row| show(shown, &row.key, Some(&mut row.value));
    Ok(match &read.operation {
        ReadOperation::MultiGet { keys } => {
            let mut rows = table.multi_get(keys, PAGE_BYTES_MAX)?;
            cut(&mut rows, PAGE_BYTES_MAX, |row| row.as_mut().map_or(Ok(0), show_row))?;
            KvReadReply::Rows(rows)
        }
        ReadOperation::History(asked) => KvReadReply::Versions(history(&table, asked, shown)?),
        ReadOperation::Scan { scan, bytes_max } => {
            let stored = page(&table, scan, *bytes_max)?;
            KvReadReply::Page(cut_page(stored, page_bounds(scan, *bytes_max).1, show_row)?)
        }
        ReadOperation::ScanVersions { scan, bytes_max } => {
            let stored = version_page(&table, scan, *bytes_max)?;
            KvReadReply::VersionPage(cut_page(stored, page_bounds(scan, *bytes_max).1, |row| {
                show(shown, &row.key, row.value.as_mut())
            })?)
        }
        _ => {
            let mut reply = read_stored(shard, now, read)?;
            if let KvReadReply::Row(Some(row)) = &mut reply {
                show_row(row)?;
            }
            reply
        }
    })
}

/// Converts a value, and returns its new size.
fn show(shown: &Shown, key: &[u8], value: Option<&mut Bytes>) -> Result<usize, ReadError> {
    let Some(value) = value else { return Ok(0) };
    shown.convert(key, value).map_err(|violation| ReadError::Refused(violation.into()))?;
    Ok(value.len())
}

/// Converts rows until they reach `bytes_max`, and removes the others. Returns the size of those kept.
fn cut<T>(
    rows: &mut Vec<T>,
    bytes_max: usize,
    mut show: impl FnMut(&mut T) -> Result<usize, ReadError>,
) -> Result<usize, ReadError> {
    let (mut kept, mut bytes) = (0, 0);
    while let Some(row) = rows.get_mut(kept).filter(|_| kept == 0 || bytes < bytes_max) {
        bytes += show(row)?;
        kept += 1;
    }
    rows.truncate(kept);
    Ok(bytes)
}

fn cut_page<T: Scanned>(
    mut page: Page<T>,
    bytes_max: usize,
    show: impl FnMut(&mut T) -> Result<usize, ReadError>,
) -> Result<Page<T>, ReadError> {
    let count = page.rows.len();
    cut(&mut page.rows, bytes_max, show)?;
    if page.rows.len() < count {
        page.cursor = page.rows.last().map(Scanned::place);
    }
    Ok(page)
}

/// A history has no cursor, so it may end early only if it has reached one of its limits.
fn history(
    table: &TableReader<'_>,
    History { key, from, to, limit }: &History,
    shown: &Shown,
) -> Result<Vec<Version>, ReadError> {
    let (mut versions, mut bytes, mut to) = (Vec::new(), 0, *to);
    loop {
        let mut more = table.history(key, *from, to, page_rows(*limit) - versions.len())?;
        let stored: usize = more.iter().flat_map(|it| &it.value).map(Bytes::len).sum();
        bytes += cut(&mut more, PAGE_BYTES_MAX - bytes, |it| show(shown, key, it.value.as_mut()))?;
        let earlier = more.last().and_then(|last| last.version.as_micros().checked_sub(1));
        versions.append(&mut more);
        match earlier.filter(|_| stored >= PAGE_BYTES_MAX && bytes < PAGE_BYTES_MAX) {
            Some(earlier) => to = Timestamp::from_micros(earlier),
            None => return Ok(versions),
        }
    }
}
