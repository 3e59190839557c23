//! `du`: keys and bytes by prefix.

use super::{check_format, columns, list, number, print, size, text};
use crate::connection::Client;
use crate::failure::Failure;
use crate::print::{Printer, json};
use crate::{args, reports};
use clap::Args;
use serde_json::{Value, json};
use std::ffi::OsString;

/// The arguments of `du`.
#[derive(Args)]
pub(in crate::commands) struct Du {
    /// Key prefix whose storage usage is broken down by sub-prefix [default: all keys]
    #[arg(value_name = "PREFIX")]
    prefix: Option<OsString>,
    /// Maximum number of sub-prefixes and keys to list, largest first
    #[arg(long, value_name = "N", default_value_t = 30, value_parser = clap::value_parser!(u16).range(1..=1000))]
    limit: u16,
}

impl Du {
    pub(in crate::commands) async fn run(self, client: &Client, printer: Printer) -> Result<(), Failure> {
        check_format(printer)?;
        let prefix = json::base64(&self.prefix.as_ref().map(args::bytes).unwrap_or_default());
        let request = json!({"prefix": prefix.trim_matches('"'), "limit": self.limit});
        print(
            printer,
            &reports::fetch(client, None, "du", request).await?,
            table,
        )
    }
}

fn table(report: &Value) -> String {
    let bytes = |sizes: &Value| number(&sizes["liveBytes"]) + number(&sizes["historyBytes"]);
    let row = |sizes: &Value, name: String| {
        vec![
            size(bytes(sizes)),
            format!("{:.0} %", 100.0 * bytes(sizes) / bytes(&report["total"]).max(1.0)),
            size(number(&sizes["liveBytes"])),
            size(number(&sizes["historyBytes"])),
            number(&sizes["keys"]).to_string(),
            number(&sizes["versions"]).to_string(),
            name,
        ]
    };
    let part = |part: &Value| {
        row(
            part,
            text(&part["name"]) + if part["isPrefix"] == true { "*" } else { "" },
        )
    };
    let mut rows = Vec::from_iter(list(&report["parts"]).iter().map(part));
    if number(&report["others"]["versions"]) > 0.0 {
        rows.push(row(&report["others"], "(other keys)".to_owned()));
    }
    rows.push(row(&report["total"], "(total)".to_owned()));
    columns(
        &["SIZE", "SHARE", "LIVE", "HISTORY", "KEYS", "VERSIONS", "NAME"],
        6,
        rows,
    )
}
