//! Keeps the panics of a simulation off the terminal, and remembers the last one.
//!
//! A failing run is repeated hundreds of times while it shrinks. Panics of other threads, and those outside a
//! simulation, go to the hook that was there before.

use std::cell::{Cell, RefCell};
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

use crate::run::message_of;

thread_local! {
    static IS_QUIET: Cell<bool> = const { Cell::new(false) };
    static LAST: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Runs `work`. Returns the message and the location of its panic, if it panics.
pub(super) fn catch<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let earlier = panic::take_hook();
        panic::set_hook(Box::new(move |info| match (IS_QUIET.get(), info.location()) {
            (true, Some(location)) => {
                LAST.set(Some(format!("{} (at {location})", message_of(info.payload()))))
            }
            _ => earlier(info),
        }));
    });
    let was_quiet = IS_QUIET.replace(true);
    // Whatever a panic has left half-changed is only dropped, or printed.
    let result = panic::catch_unwind(AssertUnwindSafe(work));
    IS_QUIET.set(was_quiet);
    result.map_err(|panic| take().unwrap_or_else(|| message_of(panic.as_ref())))
}

/// The last panic, also one that the production code has caught.
pub(super) fn take() -> Option<String> {
    LAST.take()
}
