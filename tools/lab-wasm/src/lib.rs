//! The WebAssembly module of the page: `cargo run -p xtask -- lab` builds it.
//!
//! It imports nothing, and between two calls its whole state is in its memory. So a copy of the memory is a
//! checkpoint. A call and its answer pass through one buffer.

#![expect(unsafe_code, reason = "exported functions need fixed names")]

use std::cell::RefCell;

use quorate_lab::Bugs;
use quorate_lab::api::Api;
use quorate_mutants::Switch;

thread_local! {
    static API: RefCell<Api> = const { RefCell::new(Api::new(switch)) };
    static BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// Gives the buffer this length, and returns its address.
#[unsafe(no_mangle)]
pub extern "C" fn lab_buffer(length: usize) -> *mut u8 {
    BUFFER.with_borrow_mut(|buffer| {
        buffer.resize(length, 0);
        buffer.as_mut_ptr()
    })
}

/// The length of the buffer.
#[unsafe(no_mangle)]
pub extern "C" fn lab_length() -> usize {
    BUFFER.with_borrow(Vec::len)
}

/// Replaces the call in the buffer by its answer. A failed assertion leaves its message there, and traps.
#[unsafe(no_mangle)]
pub extern "C" fn lab_call() {
    std::panic::set_hook(Box::new(|panic| {
        BUFFER.set(panic.payload_as_str().unwrap_or_default().into())
    }));
    let answer = API.with_borrow_mut(|api| api.call(&String::from_utf8_lossy(&BUFFER.take())));
    BUFFER.set(answer.into_bytes());
}

fn switch(name: Option<&str>) -> Bugs {
    let bug = name
        .and_then(|name| name.parse().ok())
        .filter(|_| cfg!(feature = "patched"));
    // The bug stays on until the next run begins.
    std::mem::forget(bug.map_or_else(Switch::off, Switch::on));
    bug.map_or(Bugs::Absent, |_| Bugs::Switched)
}
