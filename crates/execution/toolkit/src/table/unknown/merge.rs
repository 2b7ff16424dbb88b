//! Decides which message of a new value continues which stored message.
//!
//! A singular field is identified by its number, a map value by its key, and a list element by its
//! known content. The function's steps are not visible, only their result. A result is therefore
//! rejected if it suggests that a message has moved, because unknown fields would not follow it.

use std::collections::{BTreeMap, HashMap, HashSet};

use prost::encoding::{WireType, encode_key, encode_varint};
use prost_reflect::{FieldDescriptor, MessageDescriptor};

use super::Loss;
use super::tree::{Parser, Symbol, Tree, UnknownField};

/// The messages that a call has removed and added, in all of its rows.
#[derive(Default)]
pub(super) struct Changes {
    parser: Parser,
    /// The types and contents of the removed messages that had unknown fields.
    removed: HashMap<Symbol, UnknownField>,
    /// The types of added messages, and the contents of added and edited ones.
    added: HashSet<Symbol>,
}

/// The comparison of a row's stored value with its next one.
struct Merge<'c> {
    call: &'c mut Changes,
    /// The contents that have left a place in the row, each with an unknown field of that place.
    departed: HashMap<Symbol, Option<UnknownField>>,
    /// The contents that are new in a place, each with an unknown field of that place.
    arrived: Vec<(Symbol, MessageDescriptor, Option<UnknownField>)>,
}

impl Changes {
    /// Returns `new` with the unknown fields of `stored`.
    pub(super) fn update(
        &mut self,
        message: &MessageDescriptor,
        stored: &[u8],
        new: &[u8],
    ) -> Result<Vec<u8>, Loss> {
        let (old, new) = (self.parser.parse(message, stored)?, self.parser.parse(message, new)?);
        if new.unknown.is_some() {
            return Err(Loss::Malformed);
        }
        let mut merge = self.merge();
        let merged = merge.edit(&old, &new)?;
        merge.check_moves()?;
        Ok(merged)
    }

    /// Records the write of a row from which the call has read no unknown fields.
    pub(super) fn replace(
        &mut self,
        message: &MessageDescriptor,
        stored: Option<&[u8]>,
        new: &[u8],
    ) -> Result<(), Loss> {
        let new = self.parser.parse(message, new)?;
        let old = stored.and_then(|stored| self.parser.parse(message, stored).ok());
        match old.filter(|old| old.unknown.is_none()) {
            Some(old) => self.merge().edit(&old, &new).map(drop),
            None => self.merge().add(&new),
        }
    }

    /// Records the removal of a row.
    pub(super) fn remove(
        &mut self,
        message: &MessageDescriptor,
        stored: &[u8],
    ) -> Result<(), Loss> {
        // A row that cannot be updated can still be removed.
        self.parser.parse(message, stored).map_or(Ok(()), |old| self.merge().remove(&old))
    }

    /// Whether two values have the same known content.
    pub(super) fn are_equal(
        &mut self,
        message: &MessageDescriptor,
        old: &[u8],
        new: &[u8],
    ) -> bool {
        let [old, new] = [old, new].map(|it| Some(self.parser.parse(message, it).ok()?.content));
        old.is_some() && old == new
    }

    fn merge(&mut self) -> Merge<'_> {
        Merge { call: self, departed: HashMap::new(), arrived: Vec::new() }
    }

    fn check(&self, symbol: Symbol, message: &MessageDescriptor) -> Result<(), Loss> {
        let field = self.removed.get(&symbol).filter(|_| self.added.contains(&symbol));
        reject(field, || {
            format!("moves or replaces a {}, or edits one in a list", message.full_name())
        })
    }
}

impl Merge<'_> {
    /// Encodes `new` as the successor of `old`.
    fn edit(&mut self, old: &Tree<'_>, new: &Tree<'_>) -> Result<Vec<u8>, Loss> {
        if old.content == new.content {
            return Ok(old.encoded.to_vec());
        }
        self.depart(old);
        self.arrive(new, old.unknown.clone())?;
        let mut out = Vec::new();
        // The last member of a oneof wins, so a known member must follow an unknown one.
        for field in old.undeclared.iter().chain(&new.scalars) {
            field.put(&mut out);
        }
        for field in new.message.fields() {
            let old = old.nested.get(&field.number()).map(Vec::as_slice).unwrap_or_default();
            let new = new.nested.get(&field.number()).map(Vec::as_slice).unwrap_or_default();
            let sources =
                if field.is_list() { by_content(&field, old, new)? } else { by_key(old, new) };
            let mut left: Vec<_> = old.iter().map(Some).collect();
            for (new, source) in new.iter().zip(sources) {
                let encoded = match source.and_then(|index| left.get_mut(index)?.take()) {
                    Some(old) => self.edit(old, new)?,
                    None => self.add(new).map(|()| new.encoded.to_vec())?,
                };
                put_message(&field, &encoded, &mut out);
            }
            left.into_iter().flatten().try_for_each(|old| self.remove(old))?;
        }
        Ok(out)
    }

    fn add(&mut self, new: &Tree<'_>) -> Result<(), Loss> {
        new.nested.values().flatten().try_for_each(|nested| self.add(nested))?;
        self.call.added.insert(new.type_symbol);
        self.call.check(new.type_symbol, &new.message)?;
        self.arrive(new, None)
    }

    fn remove(&mut self, old: &Tree<'_>) -> Result<(), Loss> {
        old.nested.values().flatten().try_for_each(|nested| self.remove(nested))?;
        self.depart(old);
        let Some(field) = &old.unknown else { return Ok(()) };
        [old.type_symbol, old.content].into_iter().try_for_each(|symbol| {
            self.call.removed.insert(symbol, field.clone());
            self.call.check(symbol, &old.message)
        })
    }

    fn depart(&mut self, old: &Tree<'_>) {
        let unknown = self.departed.entry(old.content).or_default();
        *unknown = unknown.take().or_else(|| old.unknown.clone());
    }

    fn arrive(&mut self, new: &Tree<'_>, inherited: Option<UnknownField>) -> Result<(), Loss> {
        self.arrived.push((new.content, new.message.clone(), inherited));
        self.call.added.insert(new.content);
        self.call.check(new.content, &new.message)
    }

    /// Rejects content that has changed places, if either place has unknown fields.
    fn check_moves(&self) -> Result<(), Loss> {
        self.arrived.iter().try_for_each(|(content, message, inherited)| {
            let field =
                self.departed.get(content).and_then(|own| own.as_ref().or(inherited.as_ref()));
            reject(field, || format!("moves a {} to another field or map key", message.full_name()))
        })
    }
}

/// For each new map entry or singular message, the index of the old one that it continues.
fn by_key(old: &[Tree<'_>], new: &[Tree<'_>]) -> Vec<Option<usize>> {
    let indexes: HashMap<_, _> = old.iter().map(Tree::map_key).zip(0..).collect();
    new.iter().map(|new| indexes.get(new.map_key()).copied()).collect()
}

/// For each new list element, the index of the old one that it continues.
fn by_content(
    field: &FieldDescriptor,
    old: &[Tree<'_>],
    new: &[Tree<'_>],
) -> Result<Vec<Option<usize>>, Loss> {
    let mut groups = BTreeMap::<_, (Vec<usize>, Vec<usize>)>::new();
    old.iter().zip(0..).for_each(|(it, index)| groups.entry(it.content).or_default().0.push(index));
    new.iter().zip(0..).for_each(|(it, index)| groups.entry(it.content).or_default().1.push(index));
    // An edit can give one element the former content of another.
    let may_be_edited = groups.values().any(|(from, to)| from.len() > to.len())
        && groups.values().any(|(from, to)| from.len() < to.len());
    let mut sources = HashMap::new();
    for (from, to) in groups.values().filter(|(_, to)| !to.is_empty()) {
        let equals: Vec<_> = from.iter().filter_map(|index| old.get(*index)).collect();
        let are_interchangeable =
            equals.array_windows().all(|[one, next]| one.encoded == next.encoded);
        if from == to || (are_interchangeable && to.len() <= from.len() && !may_be_edited) {
            sources.extend(to.iter().copied().zip(from.iter().copied()));
        } else {
            reject(equals.iter().find_map(|it| it.unknown.as_ref()), || {
                format!("changes {} so that its elements cannot be told apart", field.full_name())
            })?;
        }
    }
    Ok((0..new.len()).map(|index| sources.get(&index).copied()).collect())
}

/// Fails if a doubtful change affects an unknown field.
fn reject(field: Option<&UnknownField>, change: impl FnOnce() -> String) -> Result<(), Loss> {
    field.map_or(Ok(()), |field| Err(Loss::Ambiguous { field: field.clone(), change: change() }))
}

fn put_message(field: &FieldDescriptor, encoded: &[u8], out: &mut Vec<u8>) {
    if field.is_group() {
        encode_key(field.number(), WireType::StartGroup, out);
        out.extend_from_slice(encoded);
        encode_key(field.number(), WireType::EndGroup, out);
    } else if !encoded.is_empty() || !field.parent_message().is_map_entry() {
        encode_key(field.number(), WireType::LengthDelimited, out);
        encode_varint(encoded.len() as u64, out);
        out.extend_from_slice(encoded);
    }
}
