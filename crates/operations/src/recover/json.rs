//! The JSON output of `recover`: one object, with the fields of the steps that were reached.

use super::DataKind;
use super::ending::Ending;
use super::{show, show_progress};
use quorate::archive::{Goal, Moment, Point};
use quorate::recovery::{Action, Outcome, Plan, Source, SourceId, Survey};
use serde_json::{Value, json};

/// The object so far.
#[derive(Default)]
pub(super) struct Record(Value);

impl Record {
    pub(super) fn set_survey(&mut self, survey: &Survey) {
        let unreachable = survey.unreachable.iter().map(|source| {
            let mut value = source_id(&source.id);
            value["reason"] = json!(source.reason);
            value
        });
        self.0["sources"] = survey.sources().iter().map(source).collect();
        self.0["unreachable"] = unreachable.collect();
    }

    pub(super) fn set_target(&mut self, goal: Goal, point: Option<Point>) {
        let revision = if let Moment::Revision(revision) = goal.moment {
            Some(revision)
        } else {
            point.map(|point| point.revision)
        };
        self.0["target"] = json!({ "revision": revision, "time": point.map(|point| point.rfc3339()) });
    }

    pub(super) fn set_plan(&mut self, plan: &Plan, survey: &Survey, data_kind: DataKind) {
        let action = match plan.action {
            Action::Rebuild(_) => "rebuild",
            Action::Switchover(..) => "switchover",
            Action::Continue(_) | _ => "continue",
        };
        let rebuild = plan.rebuild();
        self.0["plan"] = json!({
            "action": action,
            "source": rebuild.map(|rebuild| source(&rebuild.source)),
            "builder": rebuild.map(|rebuild| &rebuild.builder),
            "is_failover": rebuild.is_some_and(|rebuild| rebuild.is_failover),
            "rejoining": plan.rejoining,
            "resuming": plan.resuming,
            "losses": show::losses(plan, survey, data_kind, None),
            "warnings": show::warnings(plan, survey, data_kind),
        });
    }

    pub(super) fn set_credentials(&mut self, notes: &[String]) {
        self.0["credentials"] = json!(notes);
    }

    pub(super) fn set_outcome(&mut self, outcome: &Outcome, before: &Survey, data_kind: DataKind) {
        self.set_plan(&outcome.plan, before, data_kind);
        self.0["cluster_id"] = json!(outcome.cluster.to_string());
        self.0["old_data"] = json!(show_progress::old_data(outcome, before));
        self.0["remaining_steps"] = json!(show_progress::remaining_steps(outcome));
    }

    pub(super) fn finish(mut self, ending: &Ending) -> Value {
        self.0["result"] = json!(ending.kind);
        self.0["message"] = json!(ending.message);
        self.0["next_commands"] = ending
            .suggestions
            .iter()
            .map(|(_, command)| command.as_str())
            .collect();
        self.0
    }
}

fn source(source: &Source) -> Value {
    let data = &source.data;
    let mut value = source_id(&source.id);
    value["condition"] = json!(show::condition(data));
    value["cluster_id"] = json!(data.cluster().map(|cluster| cluster.to_string()));
    value["last_index"] = json!(data.last().map(|last| last.index.0));
    value["last_term"] = json!(data.last().map(|last| last.term.0));
    value["revision"] = json!(data.revision);
    value
}

fn source_id(id: &SourceId) -> Value {
    match id {
        SourceId::Member(name, slot) => json!({ "kind": "member", "name": name, "path": slot.path() }),
        SourceId::Backup(lineage) => json!({ "kind": "backup", "lineage": lineage }),
        SourceId::Path(path) => json!({ "kind": "path", "path": path }),
        other => json!({ "kind": "other", "name": other.to_string() }),
    }
}
