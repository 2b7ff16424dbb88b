//! Containers whose memory is charged to the query's budget.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;

use breccia_postgres_values::{Result, Value};

use super::Budget;

/// An allowance for an allocation and its slot in a container that grows by doubling.
pub(super) const ENTRY_BYTES: usize = 80;

pub(super) type Row = Vec<Value>;

/// Bytes that compare as some values do.
pub(super) type Key = Vec<u8>;

/// Memory that is reserved until this is dropped.
pub(super) struct Charge<'q> {
    budget: &'q dyn Budget,
    bytes: usize,
}

impl<'q> Charge<'q> {
    pub(super) fn new(budget: &'q dyn Budget) -> Self {
        Self { budget, bytes: 0 }
    }

    pub(super) fn add(&mut self, bytes: usize) -> Result<()> {
        self.budget.charge(bytes)?;
        self.bytes += bytes;
        Ok(())
    }

    pub(super) fn grow_to(&mut self, bytes: usize) -> Result<()> {
        if bytes > self.bytes { self.add(bytes - self.bytes) } else { Ok(()) }
    }

    pub(super) fn add_row(&mut self, row: &[Value]) -> Result<()> {
        self.add(ENTRY_BYTES + row.iter().map(Value::size_bytes).sum::<usize>())
    }
}

impl Drop for Charge<'_> {
    fn drop(&mut self) {
        self.budget.release(self.bytes);
    }
}

pub(super) struct Rows<'q> {
    pub(super) rows: Vec<Row>,
    charge: Charge<'q>,
}

impl<'q> Rows<'q> {
    pub(super) fn new(budget: &'q dyn Budget) -> Self {
        Self { rows: Vec::new(), charge: Charge::new(budget) }
    }

    pub(super) fn push(&mut self, row: Row) -> Result<()> {
        self.charge.add_row(&row)?;
        self.rows.push(row);
        Ok(())
    }
}

/// Sorts rows by their keys. Rows with equal keys keep their order.
pub(super) struct Sorter<'q> {
    entries: Vec<Keyed>,
    charge: Charge<'q>,
}

pub(super) struct Keyed {
    pub(super) key: Key,
    pub(super) row: Row,
}

impl<'q> Sorter<'q> {
    pub(super) fn new(budget: &'q dyn Budget) -> Self {
        Self { entries: Vec::new(), charge: Charge::new(budget) }
    }

    pub(super) fn push(&mut self, key: Key, row: Row) -> Result<()> {
        self.charge.add(ENTRY_BYTES + key.capacity())?;
        self.charge.add_row(&row)?;
        self.entries.push(Keyed { key, row });
        Ok(())
    }

    /// Returns the rows, which stay charged until the sorter is dropped.
    pub(super) fn take_sorted(&mut self) -> Vec<Keyed> {
        self.entries.sort_by(|a, b| a.key.cmp(&b.key));
        std::mem::take(&mut self.entries)
    }
}

/// A multiset of keys.
pub(super) struct Keys<'q> {
    counts: HashMap<Key, usize>,
    charge: Charge<'q>,
}

impl<'q> Keys<'q> {
    pub(super) fn new(budget: &'q dyn Budget) -> Self {
        Self { counts: HashMap::new(), charge: Charge::new(budget) }
    }

    /// Adds one occurrence, and returns whether it is the first.
    pub(super) fn insert(&mut self, key: Key) -> Result<bool> {
        let bytes = ENTRY_BYTES + key.capacity();
        let count = self.counts.entry(key).or_default();
        *count += 1;
        if *count == 1 {
            self.charge.add(bytes)?;
        }
        Ok(*count == 1)
    }

    /// Removes one occurrence, and returns whether there was one.
    pub(super) fn remove(&mut self, key: &Key) -> bool {
        let Some(count @ 1..) = self.counts.get_mut(key) else { return false };
        *count -= 1;
        true
    }

    pub(super) fn contains(&self, key: &Key) -> bool {
        matches!(self.counts.get(key), Some(1..))
    }
}

/// The latest result of a computation, and the values of the inputs that it depends on.
pub(super) struct Memo<T> {
    inputs: RefCell<Option<Row>>,
    result: RefCell<Option<Rc<T>>>,
}

impl<T> Default for Memo<T> {
    fn default() -> Self {
        Self { inputs: RefCell::default(), result: RefCell::default() }
    }
}

impl<T> Memo<T> {
    /// Forgets the result if the inputs have changed, and returns whether they have. `None` differs
    /// from everything.
    pub(super) fn update(&self, inputs: Option<Row>) -> bool {
        let has_changed = inputs.is_none() || *self.inputs.borrow() != inputs;
        if has_changed {
            self.inputs.replace(inputs);
            self.result.take();
        }
        has_changed
    }

    pub(super) fn get(&self, compute: &dyn Fn() -> Result<T>) -> Result<Rc<T>> {
        if let Some(result) = &*self.result.borrow() {
            return Ok(Rc::clone(result));
        }
        let result = Rc::new(compute()?);
        self.result.replace(Some(Rc::clone(&result)));
        Ok(result)
    }
}

/// Identifies a node of the tree or of its plans. These are borrowed, so no node moves.
pub(super) fn address<N>(node: &N) -> usize {
    std::ptr::from_ref(node).addr()
}

/// State for nodes, by their address.
pub(super) struct PerNode<T>(RefCell<BTreeMap<usize, Rc<T>>>);

impl<T> Default for PerNode<T> {
    fn default() -> Self {
        Self(RefCell::default())
    }
}

impl<T> PerNode<T> {
    pub(super) fn get<N>(&self, node: &N, create: &dyn Fn() -> Result<T>) -> Result<Rc<T>> {
        let address = address(node);
        if let Some(state) = self.0.borrow().get(&address) {
            return Ok(Rc::clone(state));
        }
        let state = Rc::new(create()?);
        self.0.borrow_mut().insert(address, Rc::clone(&state));
        Ok(state)
    }
}
