//! Ties a `View` (a snapshot of the metadata tables) to a background job, so that long range scans report their
//! progress and can be cancelled.

use std::sync::Arc;

use bytes::Bytes;
use dockless_runtime::Job;

use super::View;
use crate::tables::{Row, Table, TableError, TableRead};

/// Wraps the tables of a view, and reports the number of scanned rows to `job`.
struct JobTables {
    tables: Arc<dyn TableRead + Send + Sync>,
    job: Job,
}

impl View {
    /// A copy of this view whose range scans count as the progress of `job`, and fail once the job is cancelled.
    #[must_use]
    pub fn for_job(&self, job: &Job) -> Self {
        let tables = Arc::new(JobTables { tables: self.tables.clone(), job: job.clone() });
        Self { tables, index: self.index }
    }
}

impl TableRead for JobTables {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, TableError> {
        self.tables.get(table, key)
    }

    fn range(
        &self,
        table: Table,
        from: &[u8],
        until: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Row>, TableError> {
        if self.job.is_cancelled() {
            return Err(TableError::Closed);
        }
        let rows = self.tables.range(table, from, until, limit)?;
        self.job.read_rows(rows.len());
        Ok(rows)
    }
}
