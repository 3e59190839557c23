//! Answers in the formats of `--write-out`, byte for byte as etcdctl writes them.
//!
//! - A [`Report`] is an answer that can be printed in all of them. It is implemented beside its command.
//! - Only some answers have a table. A command without one refuses `-w table` before it sends anything.

pub(super) mod json;
pub(super) mod text;

use super::failure::{Failure, code};
use clap::ValueEnum;
use prost::Message;
use quorate_etcd_api::etcdserverpb::{Member, ResponseHeader};
use quorate_operations::terminal::{Table, output};
use text::Text;

/// The formats of `--write-out`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Format {
    /// Plain text
    Simple,
    /// A table with borders, for commands that support it
    Table,
    /// One JSON object per line
    Json,
    /// One "name" : value pair per line
    Fields,
    /// The response encoded as protobuf
    Protobuf,
}

/// Prints answers in one format.
#[derive(Clone, Copy, Debug)]
pub(super) struct Printer {
    /// The format.
    pub(super) format: Format,
    /// True to print keys and values in hexadecimal.
    pub(super) hex: bool,
}

/// An answer that can be printed.
pub(super) trait Report {
    /// Writes the answer as lines for people and scripts.
    fn simple(&self, text: &mut Text);

    /// Writes the answer as lines with a name and a value.
    fn fields(&self, text: &mut Text);

    /// The answer as JSON. With `hex`, identifiers are in hexadecimal where etcdctl prints them so.
    fn json(&self, hex: bool) -> String;

    /// The answer in protobuf, or `None` if it is not one message.
    fn protobuf(&self) -> Option<Vec<u8>> {
        None
    }

    /// The answer as a table, or `None` if etcdctl has none for it.
    fn table(&self) -> Option<Table> {
        None
    }
}

impl Printer {
    /// Prints an answer.
    ///
    /// # Errors
    ///
    /// If the format does not exist for this answer, or standard output cannot be written to.
    pub(super) fn print(&self, report: &dyn Report) -> Result<(), Failure> {
        Ok(output::print(&self.render(report)?)?)
    }

    /// Like [`Self::print`], but ends the command if nobody reads the answers any more.
    pub(super) fn stream(&self, report: &dyn Report) -> Result<(), Failure> {
        Ok(output::stream(&self.render(report)?)?)
    }

    fn render(&self, report: &dyn Report) -> Result<Vec<u8>, Failure> {
        let mut text = Text::new(self.hex);
        match self.format {
            Format::Simple => report.simple(&mut text),
            Format::Fields => report.fields(&mut text),
            Format::Json => text.line(report.json(self.hex)),
            Format::Protobuf => text.raw(&report.protobuf().ok_or_else(|| unsupported("protobuf"))?),
            Format::Table => {
                let table = report.table().ok_or_else(|| unsupported("table"))?;
                text.raw(table.draw().as_bytes());
            }
        }
        Ok(text.into_bytes())
    }

    /// Refuses `--write-out=table`. Commands without a table call this before they send anything.
    ///
    /// # Errors
    ///
    /// If that is the format.
    pub(super) fn has_no_table(&self) -> Result<(), Failure> {
        match self.format {
            Format::Table => Err(unsupported("table")),
            Format::Simple | Format::Json | Format::Fields | Format::Protobuf => Ok(()),
        }
    }

    /// True if the format is `simple`.
    pub(super) fn is_simple(&self) -> bool {
        self.format == Format::Simple
    }
}

pub(super) fn unsupported(format: &str) -> Failure {
    Failure::with(
        code::BAD_FEATURE,
        format!("{format} not supported as output format"),
    )
}

/// The answer to a change, and the line that is printed for it.
pub(super) struct Done<'a, M> {
    message: &'a M,
    header: Option<ResponseHeader>,
    /// The lines, without a newline at the end.
    line: String,
    members: &'a [Member],
}

impl<'a, M> Done<'a, M> {
    /// An answer of which only the header is of interest.
    pub(super) fn new(message: &'a M, header: Option<ResponseHeader>, line: String) -> Self {
        Self {
            message,
            header,
            line,
            members: &[],
        }
    }

    /// The same answer with the members after the change, which its JSON lists.
    pub(super) fn with_members(self, members: &'a [Member]) -> Self {
        Self { members, ..self }
    }
}

impl<M: Message> Report for Done<'_, M> {
    fn simple(&self, text: &mut Text) {
        text.line(&self.line);
    }

    fn fields(&self, text: &mut Text) {
        text.header(self.header);
    }

    fn json(&self, _: bool) -> String {
        json::Object::with_header(self.header)
            .list("members", self.members.iter().map(json::member))
            .end()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.message.encode_to_vec())
    }
}
