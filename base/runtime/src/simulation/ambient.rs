//! The runtime of the simulated process whose task is running, for libraries that cannot be given one.

use std::cell::RefCell;
use std::rc::Rc;

use crate::Runtime;

thread_local! {
    static CURRENT: RefCell<Option<Rc<Runtime>>> = const { RefCell::new(None) };
}

/// Runs `work` with `runtime` as the ambient one.
pub fn enter<T>(runtime: &Rc<Runtime>, work: impl FnOnce() -> T) -> T {
    let before = CURRENT.replace(Some(runtime.clone()));
    let result = work();
    CURRENT.set(before);
    result
}

/// `None` outside a simulation.
#[must_use]
pub fn current() -> Option<Rc<Runtime>> {
    CURRENT.with_borrow(Clone::clone)
}
