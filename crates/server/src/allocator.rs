//! The global allocator of a program that enables the feature `global-allocator`.

use mimalloc::MiMalloc;
use mimalloc::sys::mi_option_arena_purge_mult;

/// Each allocation passes through code of the crate that names the allocator, so the request path can inline it here.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

/// Makes the allocator return freed memory to the operating system after one second. Call it at the start of `main`.
///
/// By default, mimalloc waits four times as long. That adds about a sixth to the resident heap of a small member
/// under a heavy write load.
pub fn configure_allocator() {
    mimalloc::option_set(mi_option_arena_purge_mult, 1);
}

#[cfg(test)]
mod tests {
    use mimalloc::option_get;
    use mimalloc::sys::mi_option_purge_delay;

    use super::*;

    /// The delay is the product of two options, whose defaults depend on the version of mimalloc.
    #[test]
    fn purge_delay_is_one_second() {
        configure_allocator();
        let delay_millis = option_get(mi_option_purge_delay) * option_get(mi_option_arena_purge_mult);
        assert_eq!(delay_millis, 1000);
    }
}
