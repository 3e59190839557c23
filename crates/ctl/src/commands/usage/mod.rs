//! `top` and `du`: who uses the cluster, and what takes its space. Only Quorate's members make these reports.

mod du;
mod top;

pub(super) use du::Du;
pub(super) use top::Top;

use quorate_operations::terminal::output;

use crate::failure::{Failure, code};
use crate::print::{Format, Printer};
use serde_json::Value;

/// Refuses the formats that a report does not have, before anything is sent.
fn check_format(printer: Printer) -> Result<(), Failure> {
    match printer.format {
        Format::Simple | Format::Table | Format::Json => Ok(()),
        Format::Fields | Format::Protobuf => Err(Failure::with(
            code::BAD_FEATURE,
            "unsupported output format for this command; set --write-out to simple, table or json",
        )),
    }
}

/// Prints a report as JSON, or as the text that is made of it.
fn print(printer: Printer, report: &Value, text: impl FnOnce(&Value) -> String) -> Result<(), Failure> {
    Ok(output::print(&match printer.format == Format::Json {
        true => format!("{report}\n"),
        false => text(report),
    })?)
}

/// Rows under a header, in aligned columns. The first `figures` columns are aligned at the right.
fn columns(header: &[&str], figures: usize, rows: Vec<Vec<String>>) -> String {
    let header = header.iter().map(|name| (*name).to_owned()).collect();
    let rows = Vec::from_iter(std::iter::once(header).chain(rows));
    let width = |column: usize| {
        rows.iter()
            .map(|row: &Vec<String>| row[column].chars().count())
            .max()
    };
    let widths = Vec::from_iter((0..rows[0].len()).filter_map(width));
    let line = |row: &Vec<String>| {
        let cells = row
            .iter()
            .zip(&widths)
            .enumerate()
            .map(|(column, (cell, width))| {
                let padding = " ".repeat(width - cell.chars().count());
                match column < figures {
                    true => padding + cell,
                    false => format!("{cell}{padding}"),
                }
            });
        format!("{}\n", Vec::from_iter(cells).join("  ").trim_end())
    };
    rows.iter().map(line).collect()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn number(value: &Value) -> f64 {
    value.as_f64().unwrap_or(0.0)
}

/// A text of the server. It has escaped its keys, but a terminal must not depend on that.
fn text(value: &Value) -> String {
    value.as_str().unwrap_or("-").replace(char::is_control, "?")
}

/// A size in decimal units, as the dashboard shows sizes.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the cast saturates"
)]
fn size(bytes: f64) -> String {
    bytesize::ByteSize(bytes.round() as u64)
        .display()
        .si()
        .to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned_and_no_text_steers_the_terminal() {
        let rows = vec![
            vec![size(1500.0), text(&"\x1b[2J\n".into()), text(&Value::Null)],
            vec![size(7.0), "ü".to_owned(), String::new()],
        ];
        let expected = "  SIZE  KEY    BY\n1.5 kB  ?[2J?  -\n   7 B  ü\n";
        assert_eq!(columns(&["SIZE", "KEY", "BY"], 1, rows), expected);
    }
}
