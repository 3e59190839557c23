//! Splits a Markdown page at its `#` headings, with the anchors that GitHub and mdBook generate.

/// A heading and the text below it.
pub(super) struct Section<'a> {
    /// The heading depth: 1 for the page title.
    pub(super) level: usize,
    pub(super) title: &'a str,
    /// Unique within the page.
    pub(super) anchor: String,
    /// The heading and its text, including subsections.
    pub(super) text: &'a str,
    /// The heading and its text, up to the first subsection.
    pub(super) own_text: &'a str,
}

/// The sections of `page`, in order.
pub(super) fn sections(page: &str) -> Vec<Section<'_>> {
    let headings = headings(page);
    let mut sections: Vec<Section<'_>> = Vec::new();
    for (index, heading) in headings.iter().enumerate() {
        let later = &headings[index + 1..];
        let end = |next: Option<&Heading<'_>>| next.map_or(page.len(), |next| next.offset);
        let next_peer = later.iter().find(|next| next.level <= heading.level);
        let anchor = unique_anchor(heading.title, &sections);
        sections.push(Section {
            level: heading.level,
            title: heading.title,
            anchor,
            text: &page[heading.offset..end(next_peer)],
            own_text: &page[heading.offset..end(later.first())],
        });
    }
    sections
}

/// Converts a heading to its anchor. An anchor converts to itself.
pub(super) fn anchor(title: &str) -> String {
    let mut anchor = title.to_lowercase().replace(' ', "-");
    anchor.retain(|c| c.is_alphanumeric() || matches!(c, '-' | '_'));
    anchor
}

fn unique_anchor(title: &str, earlier: &[Section<'_>]) -> String {
    let base = anchor(title);
    let mut unique = base.clone();
    let mut repeats = 0;
    while earlier.iter().any(|section| section.anchor == unique) {
        repeats += 1;
        unique = format!("{base}-{repeats}");
    }
    unique
}

struct Heading<'a> {
    offset: usize,
    level: usize,
    title: &'a str,
}

fn headings(page: &str) -> Vec<Heading<'_>> {
    let mut headings = Vec::new();
    let mut open_fence: Option<&str> = None;
    let mut offset = 0;
    for line in page.split_inclusive('\n') {
        let trimmed = line.trim();
        if let Some(open) = open_fence {
            if fence(trimmed) == Some(trimmed) && trimmed.starts_with(open) {
                open_fence = None;
            }
        } else if let Some((marks, title)) = line.split_once(' ')
            && !marks.is_empty()
            && "######".starts_with(marks)
        {
            headings.push(Heading {
                offset,
                level: marks.len(),
                title: title.trim(),
            });
        } else {
            open_fence = fence(trimmed);
        }
        offset += line.len();
    }
    headings
}

/// The code fence that `line` begins with, if any.
fn fence(line: &str) -> Option<&str> {
    let length = line.len() - line.trim_start_matches(['`', '~']).len();
    (line.starts_with("```") || line.starts_with("~~~")).then_some(&line[..length])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn anchors(page: &str) -> Vec<String> {
        sections(page).into_iter().map(|section| section.anchor).collect()
    }

    #[test]
    fn comments_in_code_blocks_are_not_headings() {
        let page = "# A\n```sh\n# no\n```\n````\n```\n# no\n````\n  ~~~\n# no\n  ~~~\n#no space\n## B";
        assert_eq!(anchors(page), ["a", "b"]);
    }

    #[test]
    fn anchors_drop_punctuation_and_number_repeats() {
        let page = "# Step 1: `a_b`, µs\n## Undo\n## Undo\n## Undo\n";
        assert_eq!(anchors(page), ["step-1-a_b-µs", "undo", "undo-1", "undo-2"]);
    }

    #[test]
    fn a_section_includes_its_subsections() {
        let found = sections("# A\n## B\nb\n### C\nc\n## D\nd");
        assert_eq!(found[1].text, "## B\nb\n### C\nc\n");
        assert_eq!(found[1].own_text, "## B\nb\n");
        assert_eq!(found[3].text, "## D\nd");
    }
}
