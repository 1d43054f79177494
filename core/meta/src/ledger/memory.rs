//! An in-memory ledger (a node's metadata database), for tests. It can be told to refuse commands, as if its disk were
//! full.

use std::sync::Arc;

use dockless_runtime::async_trait;
use dockless_runtime::clock::Clock;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::apply::apply_batch;
use crate::command::{Command, JournalEntry};
use crate::error::LedgerError;
use crate::event::{Applied, Event};
use crate::ledger::Ledger;
use crate::record::check_limits;
use crate::tables::Tables;
use crate::tables::memory::MemoryTables;
use crate::view::View;

/// A ledger that is lost when it is dropped. For tests and small data: see [`MemoryTables`].
pub struct MemoryLedger {
    tables: MemoryTables,
    clock: Option<Arc<dyn Clock>>,
    state: Mutex<State>,
    applied: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct State {
    /// The number of the last command.
    newest: u64,
    refusing: Option<LedgerError>,
    stopped: bool,
}

impl MemoryLedger {
    /// An empty ledger without a clock. Each command gets its own number as its time.
    #[must_use]
    pub fn new() -> Arc<Self> {
        Self::make(None)
    }

    /// An empty ledger that takes the time of each command from `clock`.
    #[must_use]
    pub fn with_clock(clock: Arc<dyn Clock>) -> Arc<Self> {
        Self::make(Some(clock))
    }

    fn make(clock: Option<Arc<dyn Clock>>) -> Arc<Self> {
        let tables = MemoryTables::new();
        Arc::new(Self { tables, clock, state: Mutex::default(), applied: watch::Sender::new(0) })
    }

    /// Makes every later `submit` fail with this error and change nothing. `None` ends the refusal. Reads still work.
    pub fn refuse(&self, error: Option<LedgerError>) {
        self.state.lock().refusing = error;
    }
}

impl std::fmt::Debug for MemoryLedger {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MemoryLedger").field("applied", &*self.applied.borrow()).finish_non_exhaustive()
    }
}

#[async_trait]
impl Ledger for MemoryLedger {
    async fn submit_at(&self, command: Command, time_ms: Option<u64>) -> Result<Applied, LedgerError> {
        self.check()?;
        let mut state = self.state.lock();
        if let Err(rejection) = check_limits(&command) {
            // An oversized command gets no number, which is reported as 0.
            return Ok(Applied { index: 0, outcome: Err(rejection) });
        }
        let index = state.newest + 1;
        let time_ms = time_ms.unwrap_or_else(|| self.clock.as_ref().map_or(index, |clock| clock.unix_ms()));
        let entry = JournalEntry { index, time_ms, command };
        let mut applied = Vec::new();
        self.tables.write(&mut |tables| {
            applied = apply_batch(tables, std::slice::from_ref(&entry))?;
            Ok(())
        })?;
        state.newest = index;
        self.applied.send_replace(index);
        Ok(applied.pop().expect("one entry has one answer"))
    }

    fn check(&self) -> Result<(), LedgerError> {
        let state = self.state.lock();
        if state.stopped {
            return Err(LedgerError::Stopped);
        }
        match &state.refusing {
            Some(error) => Err(error.clone()),
            None => Ok(()),
        }
    }

    fn view(&self) -> Result<View, LedgerError> {
        if self.state.lock().stopped {
            return Err(LedgerError::Stopped);
        }
        Ok(View::new(self.tables.read()?)?)
    }

    fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    async fn events(&self, after: u64, limit: usize) -> Result<Vec<(u64, Event)>, LedgerError> {
        self.view()?.events(after, limit)
    }

    async fn stop(&self) -> Result<(), LedgerError> {
        self.state.lock().stopped = true;
        Ok(())
    }
}
