//! The limits of a node's own process.
//!
//! - No core dumps: keys, values and tokens are in memory. Nor may another process of the same user look into it.
//! - As many open files as the system allows, since each connection is one.
//! - A static program loads no libraries to look names up. This holds for all commands.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Sets these limits. If the system refuses one, that is logged and the node runs without it.
pub(crate) fn settle() {
    keep_memory_in();
    raise_open_files();
}

/// Makes a statically linked program look names up in `/etc/hosts` and by DNS only, as etcd does. These two sources are
/// built into glibc. The others that `/etc/nsswitch.conf` may name are shared libraries, and loading one can crash it.
///
/// It must be called before a second thread runs.
pub(crate) fn use_built_in_name_lookup() {
    #[cfg(all(target_os = "linux", target_env = "gnu", target_feature = "crt-static"))]
    #[allow(unsafe_code, reason = "glibc has no other way to choose the sources")]
    {
        use std::ffi::{c_char, c_int};
        unsafe extern "C" {
            fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
        }
        // SAFETY: both arguments are C strings that live for ever, and no other thread looks a name up yet.
        unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
    }
}

fn keep_memory_in() {
    let none = Rlimit {
        current: Some(0),
        ..getrlimit(Resource::Core)
    };
    // The limit has no effect if the system pipes core dumps to a program (core(5)). The second call has.
    let done = setrlimit(Resource::Core, none).and_then(|()| forbid_dumps());
    if let Err(error) = done {
        tracing::warn!(%error, "failed to disable core dumps; a core dump may expose keys, values and auth tokens");
    }
}

#[cfg(target_os = "linux")]
fn forbid_dumps() -> rustix::io::Result<()> {
    rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::NotDumpable)
}

#[cfg(not(target_os = "linux"))]
fn forbid_dumps() -> rustix::io::Result<()> {
    Ok(())
}

fn raise_open_files() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: maximum.or(current.max(Some(OPEN_MAX))),
        maximum,
    };
    if current == maximum {
        return;
    }
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        tracing::warn!(%error, ?current, "failed to raise the open file limit (ulimit -n), which limits the number of connections");
    }
}

/// The hard limit of macOS is "unlimited", which it may refuse as the soft limit. It always takes this one.
const OPEN_MAX: u64 = 10_240;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_are_no_core_dumps_and_many_files() {
        settle();
        assert_eq!(getrlimit(Resource::Core).current, Some(0));
        #[cfg(target_os = "linux")]
        assert_eq!(
            rustix::process::dumpable_behavior().unwrap(),
            rustix::process::DumpableBehavior::NotDumpable
        );
        let files = getrlimit(Resource::Nofile);
        assert!(files.current == files.maximum || files.maximum.is_none() && files.current >= Some(OPEN_MAX));
    }
}
