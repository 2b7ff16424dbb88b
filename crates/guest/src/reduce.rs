//! The trait that a reduce function implements.

/// The state of a reduce function, which reduces many rows to one result.
///
/// [`Reduce::step`] first adds the rows of each shard to a state. [`Reduce::combine`] then combines
/// the states of the shards, in any order and grouping. The default value is the state before the
/// first row.
pub trait Reduce: Default {
    /// Decodes a state that [`Reduce::write`] encoded. `state` is never empty.
    fn read(state: &[u8]) -> Self;

    /// Encodes the state. The result must not be empty, because empty bytes stand for the state
    /// before the first row.
    fn write(&self) -> Vec<u8>;

    /// Adds a row to the state. `arg` is the argument that the caller passed to the reduction.
    ///
    /// # Errors
    /// An error fails the reduction with this message and the key, unless the caller has asked to
    /// skip unfit rows.
    fn step(&mut self, key: &[u8], value: &[u8], arg: &[u8]) -> Result<(), String>;

    /// Merges another state into this one.
    fn combine(&mut self, other: Self);

    /// Returns the readable form of the state, preferably as JSON text.
    fn present(&self) -> Vec<u8>;
}
