//! Preserves the unknown fields of a message that has no descriptor, and so no known structure.

use super::Loss;
use super::tree::fields_by_number;
use crate::maps::Field;

/// Decodes bytes as the table's message and encodes the result, which drops unknown fields.
pub(super) type Reencode<'f> = &'f dyn Fn(&[u8]) -> Option<Vec<u8>>;

/// Returns `new` with the unknown fields of `stored`. A known field that contains unknown ones must
/// be unchanged.
pub(super) fn update(known: Reencode<'_>, stored: &[u8], new: &[u8]) -> Result<Vec<u8>, Loss> {
    let (mut new, mut out) = (fields_by_number(new)?, Vec::new());
    for (number, values) in fields_by_number(stored)? {
        let stored = join(&values);
        let kept = known(&stored).ok_or(Loss::Malformed)?;
        if kept.is_empty() {
            out.extend(stored);
        } else if kept.len() < stored.len() && values.iter().all(|value| value.has_length) {
            if join(&new.remove(&number).unwrap_or_default()) != kept {
                return Err(Loss::Undescribed { number });
            }
            out.extend(stored);
        }
    }
    // If a field occurs twice, the last value wins.
    new.values().flatten().for_each(|field| field.put(&mut out));
    Ok(out)
}

fn join(fields: &[Field<'_>]) -> Vec<u8> {
    fields.iter().flat_map(|field| [field.head, field.body]).collect::<Vec<_>>().concat()
}
