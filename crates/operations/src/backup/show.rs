//! The output of `backup list` and `verify`.

use crate::terminal::Output;
use crate::terminal::Table;
use crate::terminal::output::size;
use quorate::archive::{Damage, Loss, Point, Span, Survey, rfc3339};
use serde_json::{Value, json};

pub(super) fn survey(survey: &Survey, output: Output) -> String {
    match output {
        Output::Text => text(survey),
        Output::Json => format!("{}\n", as_json(survey)),
    }
}

fn text(survey: &Survey) -> String {
    let row = |span: &Span| {
        vec![
            span.lineage.to_string(),
            format!("{:016x}", span.cluster),
            format!("{} to {}", span.first.revision, span.last.revision),
            span.first.rfc3339(),
            span.last.rfc3339(),
            span.bases.to_string(),
        ]
    };
    let table = Table {
        header: vec![
            "LINEAGE",
            "CLUSTER ID",
            "REVISIONS",
            "FROM",
            "LAST WRITE",
            "FULL BACKUPS",
        ],
        rows: survey.spans.iter().map(row).collect(),
    };
    if survey.spans.is_empty() && survey.objects == 0 {
        return "No backup found at this location. Check that the URL matches the cluster's --backup-url.\n"
            .to_owned();
    }

    let mut text = if survey.spans.is_empty() {
        "This backup location contains no restorable revisions.\n".to_owned()
    } else {
        table.draw()
    };
    let noun = if survey.objects == 1 { "object" } else { "objects" };
    text += &format!(
        "The backup contains {} {noun} ({} in total).\n",
        survey.objects,
        size(survey.bytes)
    );
    text.extend(
        survey
            .damage
            .iter()
            .map(|damage| format!("Backup object {damage}.\n")),
    );
    text.extend(survey.losses.iter().map(|loss| format!("Data loss: {loss}.\n")));
    for (after, before) in survey.gaps.iter().filter_map(|gap| gap.after.zip(gap.before)) {
        text += &format!("Gap: the backup has no restore points between {after} and {before}.\n");
    }
    if let Some(span) = survey.spans.last() {
        text += &format!(
            "The backup was last confirmed up to date at {}.\n",
            rfc3339(span.until)
        );
    }
    if survey.damage.iter().any(Damage::is_key_mismatch) {
        text += "To restore data that is encrypted with a different key, add that key to the key file.\n";
    }
    if !survey.damage.is_empty() && survey.losses.is_empty() {
        text +=
            "No revisions are lost: intact backup objects cover the same revisions as the corrupt objects.\n";
    }
    text
}

fn as_json(survey: &Survey) -> Value {
    let point =
        |point: Point| json!({ "revision": point.revision, "time": point.rfc3339(), "index": point.index.0 });
    let span = |span: &Span| {
        json!({
            "lineage": span.lineage,
            "clusterId": format!("{:016x}", span.cluster),
            "first": point(span.first),
            "last": point(span.last),
            "until": rfc3339(span.until),
            "open": survey.open.contains(&span.lineage),
            "fullCopies": span.bases,
        })
    };
    let loss = |it: &Loss| json!({ "lineage": it.lineage, "after": it.after.map(point), "before": it.before.map(point) });
    let damage = survey
        .damage
        .iter()
        .map(|it| json!({ "object": it.object, "problem": it.problem }));
    json!({
        "spans": survey.spans.iter().map(span).collect::<Value>(),
        "damage": damage.collect::<Value>(),
        "losses": survey.losses.iter().map(loss).collect::<Value>(),
        "gaps": survey.gaps.iter().map(loss).collect::<Value>(),
        "objects": survey.objects,
        "bytes": survey.bytes,
    })
}
