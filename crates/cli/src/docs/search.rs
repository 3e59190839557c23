//! Ranks the sections of the manual by their relevance to a few words or a question.
//!
//! The score is Okapi BM25 over word stems: rare words count more than common ones, and repeating a word helps less and
//! less. A word in a heading counts as several in the text, and a guide ranks above a reference page.

use super::pages::{PAGES, Page};
use super::sections::{Section, sections};
use rust_stemmers::{Algorithm, Stemmer};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

/// A section with the weighted number of occurrences of each stem.
struct Document {
    page: &'static Page,
    section: Section<'static>,
    counts: BTreeMap<String, f64>,
    length: f64,
}

/// The sections that best match `query`, best first.
pub(super) fn search(query: &str) -> Vec<(&'static Page, Section<'static>)> {
    let documents = Vec::from_iter(PAGES.iter().flat_map(documents_of));
    let total = count(documents.iter());
    let average_length = documents.iter().map(|document| document.length).sum::<f64>() / total;

    let mut rarities = BTreeMap::new();
    for term in terms(query) {
        let containing = count(documents.iter().filter(|it| it.counts.contains_key(&term)));
        rarities.insert(term, ((total - containing + 0.5) / (containing + 0.5)).ln_1p());
    }

    let phrase = normalize(query);
    let scored = documents.into_iter().map(|document| {
        let score = document.score(&rarities, average_length, &phrase);
        (score * weight(document.page), document)
    });
    let mut found = Vec::from_iter(scored.filter(|(score, _)| *score > 0.0));
    found.sort_by(|(a, _), (b, _)| b.total_cmp(a));
    let best = found.into_iter().take(MAX_RESULTS);
    best.map(|(_, it)| (it.page, it.section)).collect()
}

fn documents_of(page: &'static Page) -> impl Iterator<Item = Document> {
    let sections = sections(page.text);
    let page_title = sections.first().map_or("", |section| section.title);
    sections.into_iter().map(move |section| {
        let mut counts = BTreeMap::new();
        for (text, weight) in [
            (section.own_text, 1.0),
            (page_title, 1.0),
            (section.title, HEADING_WEIGHT),
        ] {
            for stem in stems(text) {
                *counts.entry(stem).or_default() += weight;
            }
        }
        Document {
            page,
            section,
            length: counts.values().sum(),
            counts,
        }
    })
}

impl Document {
    fn score(&self, rarities: &BTreeMap<String, f64>, average_length: f64, phrase: &str) -> f64 {
        let dilution = SATURATION * (1.0 - LENGTH_EFFECT + LENGTH_EFFECT * self.length / average_length);
        let mut score = 0.0;
        for (term, rarity) in rarities {
            let count = self.counts.get(term).copied().unwrap_or(0.0);
            score += rarity * count / (count + dilution);
        }
        // This finds a part of a word, and favors the exact text of a flag or an error message.
        if normalize(self.section.own_text).contains(phrase) {
            score += PHRASE_BONUS;
        }
        // The best answer is a section whose whole heading is the subject of the query.
        if terms(self.section.title)
            .iter()
            .all(|term| rarities.contains_key(term))
        {
            score *= SUBJECT_WEIGHT;
        }
        score
    }
}

/// Most readers look for a procedure for the cluster that `quorate init` creates.
fn weight(page: &Page) -> f64 {
    let is_for_other_deployment =
        ["etcd-flags", "helm", "migration-helm", "kubernetes-control-plane"].contains(&page.name);
    let is_guide = ["docs/1-", "docs/2-", "docs/3-"]
        .iter()
        .any(|directory| page.path.starts_with(directory));
    if is_guide && !is_for_other_deployment {
        1.0
    } else {
        OTHER_PAGE_WEIGHT
    }
}

/// The stems of a query or heading, without the words that say nothing about its subject.
fn terms(text: &str) -> BTreeSet<String> {
    static IGNORED: LazyLock<BTreeSet<String>> = LazyLock::new(|| stems(STOP_WORDS).collect());
    stems(text).filter(|stem| !IGNORED.contains(stem)).collect()
}

fn stems(text: &str) -> impl Iterator<Item = String> {
    let stemmer = Stemmer::create(Algorithm::English);
    text.split(|character: char| !character.is_alphanumeric())
        .filter(|word| !word.is_empty())
        .map(move |word| {
            let mut stem = stemmer.stem(&word.to_lowercase()).into_owned();
            // The stemmer reduces "adding" to "ad", but leaves "add" unchanged.
            if stem.ends_with("dd") {
                stem.pop();
            }
            stem
        })
}

/// Lowercases `text` and collapses its whitespace, so that a phrase matches across a line break.
fn normalize(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ").to_lowercase()
}

fn count(items: impl Iterator) -> f64 {
    items.map(|_| 1.0).sum()
}

const MAX_RESULTS: usize = 10;
/// BM25's `k1` and `b`, with their customary values.
const SATURATION: f64 = 1.2;
const LENGTH_EFFECT: f64 = 0.75;
const HEADING_WEIGHT: f64 = 5.0;
const SUBJECT_WEIGHT: f64 = 1.5;
const PHRASE_BONUS: f64 = 0.5;
const OTHER_PAGE_WEIGHT: f64 = 0.75;
const STOP_WORDS: &str = "a an and are be by can do does for from how i in is it much must my of on or should that the \
    them to what when where which why with";
