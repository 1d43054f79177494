//! Tables in memory, for tests and [`crate::ledger::memory`].

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use super::{RANGE_ROWS_MAX, Row, Table, TableError, TableRead, TableWrite, Tables, Work};

type Map = BTreeMap<Bytes, Bytes>;

/// Tables that are lost when they are dropped. Use them only for small data.
///
/// `read` makes a cheap copy-on-write clone. While such a clone exists, the first write to a table copies that whole
/// table.
#[derive(Debug, Default)]
pub struct MemoryTables {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    maps: Snapshot,
    closed: bool,
}

#[derive(Clone, Debug, Default)]
struct Snapshot([Arc<Map>; Table::ALL.len()]);

/// A transaction. It changes the maps in place, and remembers how to undo each change.
struct Writer<'a> {
    maps: &'a mut Snapshot,
    undo: Vec<Undo>,
}

/// The value that a key had before a write; `None` if it did not exist.
struct Undo {
    table: Table,
    key: Bytes,
    before: Option<Bytes>,
}

impl MemoryTables {
    /// Empty tables.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    fn lock_if_open(&self) -> Result<MutexGuard<'_, State>, TableError> {
        let state = self.state.lock();
        if state.closed { Err(TableError::Closed) } else { Ok(state) }
    }
}

impl Tables for MemoryTables {
    fn read(&self) -> Result<Arc<dyn TableRead + Send + Sync>, TableError> {
        Ok(Arc::new(self.lock_if_open()?.maps.clone()))
    }

    fn write(&self, work: Work<'_>) -> Result<(), TableError> {
        let mut state = self.lock_if_open()?;
        let mut writer = Writer { maps: &mut state.maps, undo: Vec::new() };
        let result = work(&mut writer);
        if result.is_err() {
            writer.roll_back();
        }
        result
    }

    fn checkpoint(&self) -> Result<(), TableError> {
        self.lock_if_open().map(drop)
    }

    fn close(&self) -> Result<(), TableError> {
        self.state.lock().closed = true;
        Ok(())
    }
}

impl TableRead for Snapshot {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, TableError> {
        Ok(self.0[table.position()].get(key).cloned())
    }

    fn range(
        &self,
        table: Table,
        from: &[u8],
        until: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Row>, TableError> {
        if until.is_some_and(|until| until <= from) {
            return Ok(Vec::new());
        }
        let bounds = (Bound::Included(from), until.map_or(Bound::Unbounded, Bound::Excluded));
        Ok(self.0[table.position()]
            .range::<[u8], _>(bounds)
            .take(limit.min(RANGE_ROWS_MAX))
            .map(|(key, value)| Row { key: key.clone(), value: value.clone() })
            .collect())
    }
}

impl Writer<'_> {
    fn map(&mut self, table: Table) -> &mut Map {
        Arc::make_mut(&mut self.maps.0[table.position()])
    }

    fn roll_back(&mut self) {
        for Undo { table, key, before } in std::mem::take(&mut self.undo).into_iter().rev() {
            let map = self.map(table);
            match before {
                Some(value) => map.insert(key, value),
                None => map.remove(&key),
            };
        }
    }
}

impl TableRead for Writer<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, TableError> {
        self.maps.get(table, key)
    }

    fn range(
        &self,
        table: Table,
        from: &[u8],
        until: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Row>, TableError> {
        self.maps.range(table, from, until, limit)
    }
}

impl TableWrite for Writer<'_> {
    fn put(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), TableError> {
        let key = Bytes::copy_from_slice(key);
        let before = self.map(table).insert(key.clone(), Bytes::copy_from_slice(value));
        self.undo.push(Undo { table, key, before });
        Ok(())
    }

    fn delete(&mut self, table: Table, key: &[u8]) -> Result<bool, TableError> {
        let Some((key, before)) = self.map(table).remove_entry(key) else { return Ok(false) };
        self.undo.push(Undo { table, key, before: Some(before) });
        Ok(true)
    }
}
