//! `quorate docs`: prints and searches the manual that is embedded in the binary.
//!
//! - Pages are printed as their Markdown source, without a pager.
//! - A link between two embedded pages is a valid `PAGE`.

mod lookup;
mod pages;
mod search;
mod sections;

use clap::Args;
use lookup::LookupError;
use pages::{PAGES, Page};
use quorate_operations::terminal::output;
use sections::{Section, sections};

/// The arguments of `quorate docs`.
#[derive(Args)]
#[command(after_help = "\
Examples:
  quorate docs                                  list the pages
  quorate docs backups | less                   read a page
  quorate docs disaster-recovery quorum-loss    read one section
  quorate docs --search 'disk full'             list the best matching sections")]
pub(crate) struct Options {
    /// Page name, or a link copied from a page or a message [default: list the pages]
    page: Option<String>,
    /// Section heading or its anchor, such as quorum-loss [default: the whole page]
    section: Option<String>,
    /// List the sections that best match these words or this question
    #[arg(long, value_name = "TEXT", conflicts_with = "page", value_parser = query)]
    search: Option<String>,
}

/// Prints the page list, a page, a section or search results.
///
/// # Errors
///
/// If nothing matches the arguments, or standard output cannot be written to.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    match (&options.search, &options.page) {
        (Some(query), _) => output::print(&search(query)?),
        (None, Some(page)) => output::print(lookup::find(page, options.section.as_deref())?),
        (None, None) => output::print(&contents()),
    }
}

fn contents() -> String {
    let title = |page: &Page| sections(page.text).first().map_or("", |section| section.title);
    let width = PAGES.iter().map(|page| page.name.len()).max().unwrap_or(0);
    let lines = PAGES
        .iter()
        .map(|page| format!("{:width$}  {}\n", page.name, title(page)));
    let list: String = lines.collect();
    format!(
        "{list}\nRead a page with `quorate docs PAGE [SECTION]`, or search with `quorate docs --search TEXT`.\n"
    )
}

fn query(text: &str) -> Result<String, &'static str> {
    if text.trim().is_empty() {
        return Err("the search text must contain at least one word");
    }
    Ok(text.to_owned())
}

/// One shell command per matching section, best matches first.
fn search(query: &str) -> Result<String, LookupError> {
    let found = search::search(query);
    if found.is_empty() {
        return Err(LookupError::NoMatch(query.to_owned()));
    }
    Ok(found
        .iter()
        .map(|(page, section)| command(page, section))
        .collect())
}

fn command(page: &Page, section: &Section<'_>) -> String {
    if section.level == 1 {
        return format!("quorate docs {}\n", page.name);
    }
    // A heading may begin with a flag name, which must not be parsed as an option.
    let separator = if section.anchor.starts_with('-') {
        " -- "
    } else {
        " "
    };
    format!("quorate docs {}{separator}{}\n", page.name, section.anchor)
}
