//! Tasks: the trait [`Spawn`].

pub mod real;

use futures_util::future::BoxFuture;

/// Starts background tasks.
///
/// Tasks cannot be joined; use a channel to get a result or to wait for the end. A panic ends only its own task.
pub trait Spawn: Send + Sync {
    /// Starts a background task. `name` is for logs.
    fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>);

    /// Runs `work` on a thread that may block, for disk access, hashing and passwords.
    fn spawn_blocking(&self, name: &'static str, work: Box<dyn FnOnce() + Send>);

    /// Like [`Spawn::spawn_blocking`], for a computation that should leave the processors to other work.
    fn spawn_at_low_priority(&self, name: &'static str, work: Box<dyn FnOnce() + Send>) {
        self.spawn_blocking(name, work);
    }

    /// Like [`Spawn::spawn_blocking`], for work that lasts too long for a pool of threads.
    fn spawn_thread(&self, name: &'static str, work: Box<dyn FnOnce() + Send>) {
        self.spawn_blocking(name, work);
    }
}
