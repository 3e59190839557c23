//! The text of a preview. Nothing that users have stored can control the terminal.

use crate::print::text::quote;
use quorate_etcd_api::mvccpb::KeyValue;
use quorate_undo::{Change, Plan};

/// One change. An object of Kubernetes has its kind and name in place of its value, which may be a secret.
pub(super) fn change(change: &Change) -> String {
    let (verb, key) = (change.verb().name(), quote(&change.key));
    match (&change.object, &change.now, &change.then) {
        (Some(object), ..) => format!(
            "{verb:7} {} {}  {key}",
            harmless(&object.kind),
            harmless(&object.name)
        ),
        (None, None, Some(then)) => format!("{verb:7} {key}: {}", shorten(then)),
        (None, Some(now), Some(then)) => format!("{verb:7} {key}: {} -> {}", shorten(now), shorten(then)),
        (None, _, None) => format!("{verb:7} {key}"),
    }
}

/// The lines after the changes of a plan that has some.
pub(super) fn summary(plan: &Plan) -> Vec<String> {
    let mut lines = Vec::new();
    if plan.objects() > 0 {
        let kinds: Vec<_> = plan
            .kinds
            .iter()
            .map(|(kind, count)| format!("{count} {kind}"))
            .collect();
        lines.push(format!("Kubernetes objects by kind: {}.", kinds.join(", ")));
    }
    lines.extend(
        plan.warnings()
            .iter()
            .map(|warning| format!("{}: {}", warning.label(), warning.text)),
    );
    let manner = match (plan.transactions, plan.objects()) {
        (0, _) => "in one transaction per Kubernetes object".to_owned(),
        (1, 0) => "in one transaction".to_owned(),
        (several, 0) => format!("in {several} transactions"),
        (1, _) => {
            "in one transaction per Kubernetes object and one transaction for all other keys".to_owned()
        }
        (several, _) => {
            format!("in one transaction per Kubernetes object and {several} transactions for all other keys")
        }
    };
    lines.push(format!("{}, {manner}.", plan.counts));
    lines.iter().map(|line| harmless(line)).collect()
}

/// The text with all but printable ASCII escaped.
fn harmless(text: &str) -> String {
    let escape = |char: char| match char {
        ' '..='~' => char.to_string(),
        _ => char.escape_default().to_string(),
    };
    text.chars().map(escape).collect()
}

/// The beginning of a value, quoted.
fn shorten(kv: &KeyValue) -> String {
    let value = match kv.value.len() {
        ..=SHOWN_BYTES => quote(&kv.value),
        length => format!("{}... ({length} bytes)", quote(&kv.value[..SHOWN_BYTES])),
    };
    match kv.lease {
        0 => value,
        lease => format!("{value} (lease {lease:x})"),
    }
}

const SHOWN_BYTES: usize = 40;
