//! Summaries of backups, in several formats.

use quorate_ctl::StatusOutput;
use quorate_operations::terminal::Table;
use quorate_operations::terminal::output::size;
use quorate_server::BackupStatus;
use serde_json::json;

/// The summary of a backup.
pub(super) fn status(status: &BackupStatus, output: StatusOutput) -> String {
    let cells = [
        format!("{:x}", status.hash),
        status.revision.to_string(),
        status.total_key.to_string(),
        size(status.total_size),
    ];
    match output {
        StatusOutput::Simple => format!("{}\n", cells.join(", ")),
        StatusOutput::Json => format!("{}\n", json!(status)),
        StatusOutput::Fields => format!(
            "\"Hash\" : {}\n\"Revision\" : {}\n\"Keys\" : {}\n\"Size\" : {}\n",
            status.hash, status.revision, status.total_key, status.total_size
        ),
        StatusOutput::Table => {
            let table = Table {
                header: vec!["HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE"],
                rows: vec![cells.into()],
            };
            table.draw()
        }
    }
}

/// The end of the line about a backup that was saved.
pub(crate) fn verified(status: &BackupStatus) -> String {
    let entries = status.total_key;
    let size = size(status.total_size);
    let noun = if entries == 1 { "entry" } else { "entries" };
    format!("{entries} {noun}, {size}, SHA-256 verified")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_is_shown_to_people_and_programs() {
        let status = BackupStatus {
            hash: 0x00ab_cdef,
            revision: 7,
            total_key: 12,
            total_size: 20480,
        };
        let shown = |output| super::status(&status, output);
        assert_eq!(shown(StatusOutput::Simple), "abcdef, 7, 12, 20 kB\n");
        let json = r#"{"hash":11259375,"revision":7,"totalKey":12,"totalSize":20480}"#;
        assert_eq!(shown(StatusOutput::Json), format!("{json}\n"));
        let fields = "\"Hash\" : 11259375\n\"Revision\" : 7\n\"Keys\" : 12\n\"Size\" : 20480\n";
        assert_eq!(shown(StatusOutput::Fields), fields);
        let table = "\
+--------+----------+------------+------------+
|  HASH  | REVISION | TOTAL KEYS | TOTAL SIZE |
+--------+----------+------------+------------+
| abcdef |        7 |         12 |      20 kB |
+--------+----------+------------+------------+
";
        assert_eq!(shown(StatusOutput::Table), table);
    }
}
