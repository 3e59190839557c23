//! Merges the members' security warnings. Unlike problems, they affect neither the state nor the exit code.

use quorate::health::view::View;
use quorate_tls::SecretStage;
use serde::Serialize;
use std::collections::BTreeSet;

/// A warning that one or more members report. The serialized form is part of the documented JSON output.
#[derive(Debug, Serialize)]
pub(super) struct Warning {
    cause: String,
    pub(super) members: BTreeSet<String>,
    pub(super) text: String,
    /// Can name users and client addresses.
    pub(super) details: Vec<String>,
    pub(super) advice: String,
}

pub(super) fn list(views: &[View]) -> Vec<Warning> {
    let mut warnings: Vec<Warning> = Vec::new();
    for view in views {
        for reported in &view.warnings {
            let name = view.name().map(str::to_owned);
            match warnings.iter_mut().find(|known| known.text == reported.text) {
                Some(known) => known.merge(name, &reported.details),
                None => warnings.push(Warning {
                    cause: reported.cause.clone(),
                    members: name.into_iter().collect(),
                    text: reported.text.clone(),
                    details: reported.details.clone(),
                    advice: reported.advice.clone(),
                }),
            }
        }
    }
    warnings.extend(outdated_secrets(views));
    warnings
}

/// A member cannot know that its own file is outdated, so only a comparison finds it.
fn outdated_secrets(views: &[View]) -> Option<Warning> {
    // Each generation is first rotating, and then stable.
    let progress = |view: &View| {
        let stage: SecretStage = view.security.secret.as_ref()?.parse().ok()?;
        Some((stage.generation, !stage.rotating))
    };
    let latest = views.iter().filter_map(progress).max()?;
    let behind = views
        .iter()
        .filter(|view| progress(view).is_some_and(|own| own < latest));
    let members = BTreeSet::from_iter(behind.filter_map(View::name).map(str::to_owned));
    (!members.is_empty()).then(|| Warning {
        cause: "secret_outdated".to_owned(),
        members,
        text: "the cluster file has an earlier version of the secret than on other members".to_owned(),
        details: Vec::new(),
        advice: "Copy the current cluster file to the member's machine.".to_owned(),
    })
}

impl Warning {
    fn merge(&mut self, member: Option<String>, details: &[String]) {
        self.members.extend(member);
        for detail in details {
            if !self.details.contains(detail) {
                self.details.push(detail.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::status::evidence::Evidence;
    use crate::status::report::Report;
    use crate::status::{bundle, text};
    use serde_json::json;

    fn evidence() -> Evidence {
        let members = ["a", "b"].map(|name| json!({"id": name, "name": name, "state": "well"}));
        let views = ["b", "a"].map(|id| {
            let view = json!({
                "id": id,
                "hasQuorum": true,
                "members": members,
                "warnings": [{"text": "it expires", "advice": "Renew it.", "details": ["alice"]}],
                "security": {"lockedOut": ["alice"]},
                "state": "well",
                "findings": [],
            });
            serde_json::from_value(view).unwrap()
        });
        Evidence {
            views: views.into(),
            ..Evidence::default()
        }
    }

    #[test]
    fn equal_warnings_are_merged_and_keep_the_exit_code() {
        let report = Report::new(&evidence());
        assert_eq!(report.state.exit_code(), 0);
        let text = text::render(&report);
        let expected = "Warning: it expires (members \"a\", \"b\").\n  - alice\nTo fix: Renew it.\n";
        assert!(text.ends_with(expected), "{text}");
    }

    #[test]
    fn user_names_are_not_bundled() {
        let evidence = evidence();
        let bundled = json!([Report::new(&evidence).redacted(), bundle::views(&evidence)]).to_string();
        assert!(bundled.contains("it expires"));
        assert!(!bundled.contains("alice"), "{bundled}");
    }
}
