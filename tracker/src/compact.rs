//! A map by task that keeps idle values *compact*: encoded in one small allocation.
//!
//! A node may cache a hundred thousand files and use only a few. Any access to a compact value *opens* it again, so only
//! code that scans all values has to know the difference. The encoding never leaves the process.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Bound;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::file::ids::TaskId;
use crate::wire::{decode_body, encode_body};

/// A value with a longer encoding stays open. This is far below the limit of the decoder.
const MAX_COMPACT_BYTES: usize = 256 * 1024;

/// A value that has a compact form while it is idle.
pub trait Compact {
    /// The compact form.
    type Compacted: Serialize + DeserializeOwned;
    /// What all values of a map share.
    type Shared;

    /// Rebuilds the value. This must have no side effect, because the result may be dropped at once.
    fn expand(task: TaskId, compacted: Self::Compacted, shared: &Self::Shared) -> Self;
}

/// A value as the map holds it.
pub enum Form<'a, V: Compact> {
    /// It is open.
    Open(&'a V),
    /// It is compacted.
    Compacted(V::Compacted),
}

/// A map whose owner compacts idle values with [`CompactMap::sweep`].
pub struct CompactMap<V: Compact> {
    slots: BTreeMap<TaskId, CompactSlot<V>>,
    /// The keys of the open values. The lock lets [`CompactMap::get`] open one through a shared reference.
    open: Mutex<BTreeSet<TaskId>>,
    /// The number of values that the last sweep left open.
    left_open: usize,
    shared: V::Shared,
}

struct CompactSlot<V> {
    open: OnceLock<Box<ExpandedValue<V>>>,
    /// Valid only while `open` is empty.
    compacted: Box<[u8]>,
}

struct ExpandedValue<V> {
    value: V,
    /// Whether the value was changed since the last sweep.
    is_changed: bool,
}

impl<V> ExpandedValue<V> {
    const fn new(value: V) -> Self {
        Self {
            value,
            is_changed: false,
        }
    }
}

impl<V: Compact> CompactSlot<V> {
    fn value(&self) -> Option<&V> {
        self.open.get().map(|open| &open.value)
    }

    fn decode(&self) -> V::Compacted {
        decode_body(&self.compacted).expect("this process encoded the value")
    }
}

impl<V: Compact> CompactMap<V> {
    /// Creates an empty map.
    pub const fn new(shared: V::Shared) -> Self {
        Self {
            slots: BTreeMap::new(),
            open: Mutex::new(BTreeSet::new()),
            left_open: 0,
            shared,
        }
    }

    fn open_set(&self) -> MutexGuard<'_, BTreeSet<TaskId>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The number of values.
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    /// Whether there is no value.
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Whether the task has a value.
    pub fn contains_key(&self, task: &TaskId) -> bool {
        self.slots.contains_key(task)
    }

    /// Opens a value.
    pub fn get(&self, task: &TaskId) -> Option<&V> {
        let slot = self.slots.get(task)?;
        let open = slot.open.get_or_init(|| {
            self.open_set().insert(*task);
            Box::new(ExpandedValue::new(V::expand(
                *task,
                slot.decode(),
                &self.shared,
            )))
        });
        Some(&open.value)
    }

    /// Opens a value, and protects it from the next sweep.
    pub fn get_mut(&mut self, task: &TaskId) -> Option<&mut V> {
        let slot = self.slots.get_mut(task)?;
        if slot.open.get().is_none() {
            let value = V::expand(*task, slot.decode(), &self.shared);
            slot.open = Box::new(ExpandedValue::new(value)).into();
            slot.compacted = Box::default();
            let open = self.open.get_mut();
            open.unwrap_or_else(PoisonError::into_inner).insert(*task);
        }
        let open = slot.open.get_mut()?;
        open.is_changed = true;
        Some(&mut open.value)
    }

    /// Like [`Self::get_mut`], but inserts a missing value.
    pub fn get_or_insert_with(&mut self, task: TaskId, new: impl FnOnce() -> V) -> &mut V {
        if !self.contains_key(&task) {
            self.insert(task, new());
        }
        self.get_mut(&task).expect("the task has a value")
    }

    /// A value, unless it is compacted.
    pub fn get_open(&self, task: &TaskId) -> Option<&V> {
        self.slots.get(task)?.value()
    }

    /// Looks at a value without opening it. `look` must not change it, because it may get a copy.
    pub fn peek<T>(&self, task: &TaskId, look: impl FnOnce(&V) -> T) -> Option<T> {
        let slot = self.slots.get(task)?;
        Some(match slot.value() {
            Some(value) => look(value),
            None => look(&V::expand(*task, slot.decode(), &self.shared)),
        })
    }

    /// Inserts or replaces a value.
    pub fn insert(&mut self, task: TaskId, value: V) {
        let slot = CompactSlot {
            open: Box::new(ExpandedValue::new(value)).into(),
            compacted: Box::default(),
        };
        self.slots.insert(task, slot);
        self.open_set().insert(task);
    }

    /// Removes a value.
    pub fn remove(&mut self, task: &TaskId) -> Option<V> {
        let mut slot = self.slots.remove(task)?;
        self.open_set().remove(task);
        Some(match slot.open.take() {
            Some(open) => open.value,
            None => V::expand(*task, slot.decode(), &self.shared),
        })
    }

    /// The tasks after `last` in id order, each with its value if that is open.
    pub fn after(&self, last: Option<TaskId>) -> impl Iterator<Item = (TaskId, Option<&V>)> {
        let start = last.map_or(Bound::Unbounded, Bound::Excluded);
        let rest = self.slots.range((start, Bound::Unbounded));
        rest.map(|(task, slot)| (*task, slot.value()))
    }

    /// All values in id order. This is much cheaper than a [`Self::peek`] at each.
    pub fn forms(&self) -> impl Iterator<Item = (TaskId, Form<'_, V>)> {
        self.slots.iter().map(|(task, slot)| {
            let compacted = || Form::Compacted(slot.decode());
            (*task, slot.value().map_or_else(compacted, Form::Open))
        })
    }

    /// The tasks whose values are open, in id order.
    pub fn open_keys(&self) -> Vec<TaskId> {
        self.open_set().iter().copied().collect()
    }

    /// The length of a value's encoding, if it is compacted.
    pub fn compact_bytes(&self, task: &TaskId) -> Option<usize> {
        let slot = self.slots.get(task)?;
        slot.value().is_none().then_some(slot.compacted.len())
    }

    /// Whether `period` more values are open than after the last sweep. If many stay open, the period grows, which
    /// keeps the cost of sweeps constant per opened value.
    pub fn is_sweep_due(&mut self, period: usize) -> bool {
        let open = self.open.get_mut();
        let open = open.unwrap_or_else(PoisonError::into_inner).len();
        self.left_open = self.left_open.min(open);
        open - self.left_open >= period.max(self.left_open / 4)
    }

    /// Offers `compact` each open value that was not changed since the last sweep. It returns `None` for a value in use.
    pub fn sweep(&mut self, mut compact: impl FnMut(TaskId, &mut V) -> Option<V::Compacted>) {
        let keys = self.open.get_mut().unwrap_or_else(PoisonError::into_inner);
        keys.retain(|task| {
            let Some(slot) = self.slots.get_mut(task) else {
                return false;
            };
            let Some(open) = slot.open.get_mut() else {
                return false;
            };
            if std::mem::take(&mut open.is_changed) {
                return true;
            }
            let bytes = compact(*task, &mut open.value).map(|compacted| encode_body(&compacted));
            let Some(bytes) = bytes.filter(|bytes| bytes.len() <= MAX_COMPACT_BYTES) else {
                return true;
            };
            // Copy the bytes to an allocation of their exact size, because shrinking the vector would fragment the
            // heap.
            (slot.open, slot.compacted) = (OnceLock::new(), bytes.as_slice().into());
            false
        });
        self.left_open = keys.len();
    }
}

impl<V: Compact<Shared = ()>> Default for CompactMap<V> {
    fn default() -> Self {
        Self::new(())
    }
}

impl<V: Compact> fmt::Debug for CompactMap<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CompactMap")
            .field("len", &self.len())
            .finish_non_exhaustive()
    }
}

/// Frees the memory of `map` if it is empty.
pub(crate) fn free_unused<K, V>(map: &mut BTreeMap<K, V>) {
    if map.is_empty() {
        *map = BTreeMap::new();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use proptest::prelude::*;

    use super::*;

    /// Can be changed through a shared reference, as the store's entries can.
    struct Number(Cell<u32>);

    impl Compact for Number {
        type Compacted = u32;
        type Shared = ();

        fn expand(_: TaskId, compacted: u32, (): &()) -> Self {
            Self(compacted.into())
        }
    }

    fn task(number: u8) -> TaskId {
        TaskId::from_bytes([number; 32])
    }

    /// Odd numbers stand for values in use.
    fn sweep(map: &mut CompactMap<Number>) {
        map.sweep(|_, number| Some(number.0.get()).filter(|number| number % 2 == 0));
    }

    proptest! {
        #[test]
        fn a_compact_map_matches_a_plain_one(steps in proptest::collection::vec((0_u8..6, 0_u8..5, any::<u32>()), 0..80)) {
            let (mut map, mut model) = (CompactMap::<Number>::default(), BTreeMap::new());
            for (step, key, new) in steps {
                let key = task(key);
                let replace = |number: &Number| number.0.replace(new);
                let mut expected = || model.get_mut(&key).map(|old| std::mem::replace(old, new));
                match step {
                    0 => prop_assert_eq!(map.get(&key).map(replace), expected()),
                    1 => prop_assert_eq!(map.get_mut(&key).map(|number| replace(number)), expected()),
                    2 => prop_assert_eq!(map.remove(&key).map(|number| number.0.get()), model.remove(&key)),
                    3 => {
                        map.insert(key, Number(new.into()));
                        model.insert(key, new);
                    }
                    _ => sweep(&mut map),
                }
                let peek = |(key, _)| Some((key, map.peek(&key, |number| number.0.get())?));
                prop_assert_eq!(&map.after(None).filter_map(peek).collect::<BTreeMap<_, _>>(), &model);
            }
            sweep(&mut map);
            sweep(&mut map);
            model.retain(|_, number| *number % 2 == 1);
            prop_assert_eq!(map.open_keys(), model.into_keys().collect::<Vec<_>>());
        }
    }

    #[test]
    fn a_changed_value_outlasts_one_sweep() {
        let mut map = CompactMap::default();
        map.get_or_insert_with(task(1), || Number(2.into()));
        assert!(map.is_sweep_due(1));
        sweep(&mut map);
        assert!(map.get_open(&task(1)).is_some() && !map.is_sweep_due(1));
        sweep(&mut map);
        assert_eq!(map.compact_bytes(&task(1)), Some(1));
    }
}
