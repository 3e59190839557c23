//! Generates rows that differ in how well they compress.

use std::sync::LazyLock;

use fastrand::Rng;
use rusqlite::types::Value;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Serialize, Deserialize)]
pub enum Content {
    /// Words with the skewed frequencies of natural language.
    Text,
    /// Incompressible bytes.
    Random,
}

impl Content {
    pub fn generate(self, random: &mut Rng, length: usize) -> Value {
        match self {
            Self::Text => Value::Text(text(random, length)),
            Self::Random => {
                let mut bytes = vec![0; length];
                random.fill(&mut bytes);
                Value::Blob(bytes)
            }
        }
    }
}

fn text(random: &mut Rng, length: usize) -> String {
    let mut text = String::with_capacity(length + MAX_WORD_LETTERS);
    while text.len() < length {
        // Each power of two is equally likely, which approximates Zipf's law.
        let lowest_rank = 1 << random.u32(..VOCABULARY_BITS);
        text.push_str(&VOCABULARY[random.usize(lowest_rank..2 * lowest_rank)]);
        text.push(' ');
    }
    text.truncate(length);
    text
}

static VOCABULARY: LazyLock<Vec<String>> = LazyLock::new(|| {
    let mut random = Rng::with_seed(1);
    let word = |_| {
        let letters = random.usize(2..=MAX_WORD_LETTERS);
        (0..letters).map(|_| random.lowercase()).collect()
    };
    (0..1 << VOCABULARY_BITS).map(word).collect()
});

const VOCABULARY_BITS: u32 = 12;
const MAX_WORD_LETTERS: usize = 9;
