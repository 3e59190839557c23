//! The tasks that serve the queries of one connection on a member.

use tokio::task::JoinHandle;

use super::wire::MAX_QUERIES;

/// The tasks by request ID. Aborting a task drops its read, which cancels the query. Dropping this aborts them all.
#[derive(Default)]
pub(super) struct QueryTasks(Vec<(u64, JoinHandle<()>)>);

impl QueryTasks {
    pub(super) fn insert(&mut self, id: u64, task: JoinHandle<()>) {
        // About half of the tasks have finished by then, so the cost per query is constant.
        if self.0.len() >= 2 * MAX_QUERIES {
            self.0.retain(|(_, task)| !task.is_finished());
        }
        self.0.push((id, task));
    }

    /// Does nothing if the query has finished.
    pub(super) fn cancel(&self, id: u64) {
        if let Some((_, task)) = self.0.iter().rfind(|(other, _)| *other == id) {
            task.abort();
        }
    }

    pub(super) fn is_idle(&mut self) -> bool {
        while self.0.pop_if(|(_, task)| task.is_finished()).is_some() {}
        self.0.is_empty()
    }
}

impl Drop for QueryTasks {
    fn drop(&mut self) {
        for (_, task) in &self.0 {
            task.abort();
        }
    }
}
