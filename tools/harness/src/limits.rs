//! Limits on the memory and the open files of members.

use anyhow::Context;
use std::fs;
use std::path::PathBuf;

/// The limits of each member of a cluster.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Bytes of memory, page cache included. Where no control group can be made, the member is only told this limit.
    pub memory: u64,
    /// The limit of the control group until [`Cluster::lower_memory`](crate::cluster::Cluster::lower_memory).
    pub memory_at_start: u64,
    /// The number of open files, if it is limited.
    pub files: Option<u32>,
}

impl Limits {
    /// The words before a command that make it run within these limits from its first instruction on.
    pub(crate) fn prefix(&self, group: Option<&Group>) -> [String; 4] {
        let enter = group.map(|group| format!("echo $$ >'{}/cgroup.procs'; ", group.path.display()));
        let files = self.files.map(|files| format!("ulimit -n {files}; "));
        let script = enter.unwrap_or_default() + &files.unwrap_or_default() + r#"exec "$@""#;
        ["sh", "-ec", &script, "sh"].map(String::from)
    }
}

/// A control group below that of this process. It is removed when this is dropped.
pub(crate) struct Group {
    path: PathBuf,
    /// The name of the file with the limit.
    limit: &'static str,
}

impl Group {
    pub(crate) fn create(name: &str, memory: u64) -> anyhow::Result<Group> {
        let own = fs::read_to_string("/proc/self/cgroup")?;
        let path = |mark| {
            own.lines()
                .find_map(|line| Some(line.split_once::<&str>(mark)?.1))
        };
        let (parent, limit) = match path(":memory:") {
            Some(path) => (format!("/memory{path}"), "memory.limit_in_bytes"),
            None => (
                path("::").context("there are no control groups")?.to_owned(),
                "memory.max",
            ),
        };
        let path = format!("/sys/fs/cgroup{parent}/quorate-{}-{name}", std::process::id()).into();
        let group = Group { path, limit };
        let made = fs::create_dir(&group.path).and_then(|()| group.set_memory(memory));
        made.map(|()| group).context("cannot make a control group")
    }

    pub(crate) fn set_memory(&self, bytes: u64) -> std::io::Result<()> {
        fs::write(self.path.join(self.limit), bytes.to_string())
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        // It may never have been made.
        let _ = fs::remove_dir(&self.path);
    }
}
