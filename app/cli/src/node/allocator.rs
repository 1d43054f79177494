//! The memory allocator. Requests allocate many small values, which another thread often frees; glibc is slow at that.

use std::time::Duration;

use dockless_runtime::{Runtime, Worker};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Long enough that a busy node rarely returns memory which it needs again.
const RETURN_EVERY: Duration = Duration::from_secs(10);

/// Returns free memory to the system regularly. The allocator itself does so only while it is busy.
pub(crate) fn keep_returning_memory(runtime: &Runtime) {
    let mut worker = Worker::every(runtime, "returning free memory", RETURN_EVERY).first_after(RETURN_EVERY);
    runtime.spawn("return free memory", async move {
        while worker.next_round().await {
            mimalloc::collect(true);
        }
    });
}
