//! Lets root act on a member's behalf without lending root's permissions to the member's user.
//!
//! That user can write `SETTINGS`, and can replace any file in the data directory with a link. Checking those paths
//! would race with such changes, so the command [becomes that user](act_as) and the kernel checks each access.
//!
//! The paths on the command line come from root, and may be private to it. Only the effective IDs change, so one thread
//! can regain access for them while all others stay restricted. This needs Linux, where each thread has its own
//! credentials. Elsewhere, those paths must be accessible to the member's user.

use anyhow::Context;
use rustix::process::{geteuid, getuid};
use std::process::Command;
use std::{io, panic, thread};

/// The user and group IDs of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owner {
    pub user: u32,
    pub group: u32,
}

impl Owner {
    /// True if the process neither is this user nor can become it. That is normal on a volume that maps ownership.
    pub fn is_foreign(self) -> bool {
        self.user != 0 && self.user != geteuid().as_raw() && !geteuid().is_root()
    }
}

/// Makes a process of root give up the permissions that `owner` lacks. Other processes are unchanged.
///
/// # Errors
/// Fails if the system refuses the change.
pub fn act_as(owner: Owner) -> anyhow::Result<()> {
    let user = owner.user;
    if user == 0 || !geteuid().is_root() {
        return Ok(());
    }

    // The user of a container often has no account.
    let groups = groups_of(user).unwrap_or_else(|| vec![owner.group]);
    #[cfg(target_os = "linux")]
    let count = groups.len();
    #[cfg(not(target_os = "linux"))]
    let count = libc::c_int::try_from(groups.len().min(MAX_GROUPS))?;
    // SAFETY: `groups` has at least `count` elements. The C library applies these calls to all threads.
    #[allow(unsafe_code, reason = "rustix changes the credentials of only one thread")]
    let has_switched = unsafe {
        libc::setgroups(count, groups.as_ptr()) == 0
            && libc::setegid(groups[0]) == 0
            && libc::seteuid(user) == 0
    };
    if has_switched {
        return Ok(());
    }
    Err(io::Error::last_os_error())
        .with_context(|| format!("cannot switch to user ID {user}; run this command as that user"))
}

/// Runs `work` with the operator's permission to read. It still writes as the member's user.
///
/// `work` must not use a path from `SETTINGS`.
pub fn read_as_operator<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    on_own_thread(this_thread::allow_reading, work)
}

/// Runs `work` with all of the operator's permissions. It must use only paths from the command line or the
/// environment.
pub fn write_as_operator<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    on_own_thread(this_thread::become_root, work)
}

/// Returns an explanation if [`read_as_operator`] cannot regain root's access, as in a default Docker container.
pub fn reading_limit() -> Option<String> {
    (has_left_root() && !this_thread::can_allow_reading()).then(|| {
        format!(
            "Files were read as the member's user (ID {}), because this process lacks the Linux capability \
             DAC_READ_SEARCH. Make sure that this user can read the paths on the command line.",
            geteuid().as_raw()
        )
    })
}

fn has_left_root() -> bool {
    getuid().is_root() && !geteuid().is_root()
}

/// The permissions end with the thread and those that it starts, so they never reach a shared thread pool.
fn on_own_thread<T: Send>(regain: fn(), work: impl FnOnce() -> T + Send) -> T {
    if !has_left_root() {
        return work();
    }
    thread::scope(|scope| {
        let worker = scope.spawn(|| {
            regain();
            work()
        });
        worker
            .join()
            .unwrap_or_else(|payload| panic::resume_unwind(payload))
    })
}

/// Returns at least one group, the primary one first. A static binary cannot query a directory service itself.
fn groups_of(user: u32) -> Option<Vec<u32>> {
    let output = Command::new("/usr/bin/id")
        .args(["-G", &user.to_string()])
        .output()
        .ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    text.trim().split(' ').map(|group| group.parse().ok()).collect()
}

/// These calls affect only the calling thread. If one fails, the file access reports the missing permission.
#[cfg(target_os = "linux")]
mod this_thread {
    use rustix::process::{Gid, Uid};
    use rustix::thread::{
        CapabilitySet, CapabilitySets, capabilities, set_capabilities, set_thread_res_gid, set_thread_res_uid,
    };

    pub(super) fn can_allow_reading() -> bool {
        capabilities(None).is_ok_and(|sets| sets.permitted.contains(CapabilitySet::DAC_READ_SEARCH))
    }

    pub(super) fn allow_reading() {
        let sets = CapabilitySets {
            effective: CapabilitySet::DAC_READ_SEARCH,
            permitted: CapabilitySet::DAC_READ_SEARCH,
            inheritable: CapabilitySet::empty(),
        };
        let _ = set_capabilities(None, sets);
    }

    pub(super) fn become_root() {
        let _ = set_thread_res_uid(Uid::ROOT, Uid::ROOT, Uid::ROOT);
        let _ = set_thread_res_gid(Gid::ROOT, Gid::ROOT, Gid::ROOT);
    }
}

#[cfg(not(target_os = "linux"))]
mod this_thread {
    pub(super) fn can_allow_reading() -> bool {
        false
    }

    pub(super) fn allow_reading() {}

    pub(super) fn become_root() {}
}

/// The limit of `setgroups` on macOS.
#[cfg(not(target_os = "linux"))]
const MAX_GROUPS: usize = 16;
