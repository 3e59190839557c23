//! Production's keyspace in a simulated cluster, and the checks of its promises.
//!
//! The keyspace shares the log and the snapshots with the registers. Their clients show that the log is
//! linearizable. Here each member is compared with a [`Model`] at each index of that log.
//!
//! [`member`] is the keyspace of one process, and [`peers`] its way to other members' records, and [`fetch`] to
//! their snapshots. [`workload`] draws requests.
//! [`model`] and [`rights`] know the right answers. [`reads`], [`watches`], [`leases`] and [`keep_alives`] compare.

mod fetch;
mod keep_alives;
mod leases;
mod member;
mod model;
mod peers;
mod reads;
mod rights;
mod watches;
mod workload;

use std::time::Duration;

use quorate_kv::WatchConfig;

pub(crate) use fetch::{Fetched, Rescue, Source, search};
pub(crate) use member::Member;
pub(crate) use model::Model;
pub(crate) use watches::WatchClient;
pub(crate) use workload::Workload;

use crate::rng::Rng;

/// The sizes of one process. They are tiny, so that a few hundred writes fill many segments.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sizes {
    pub(crate) segments: quorate_segments::Options,
    cache_bytes: usize,
    watches: WatchConfig,
}

impl Sizes {
    pub(crate) fn draw(rng: &mut Rng) -> Self {
        Self {
            segments: quorate_segments::Options {
                segment_bytes: *rng.pick(&[4096, 4096, 16 << 10]),
                tail_bytes: *rng.pick(&[256, 2_000, 16_000]),
                waiting_limit: *rng.pick(&[1_000, 8_000, 1 << 20]),
                // The larger ones need zstd's trainer, of which one call takes as long as the rest of a run.
                dictionary_bytes: match rng.below(64) {
                    0 => 512,
                    1 => 32 << 10,
                    _ => 256,
                },
            },
            cache_bytes: *rng.pick(&[0, 0, 4_000]),
            watches: WatchConfig {
                stream_bytes: *rng.pick(&[1, 2_000, 1 << 20]),
                response_bytes: *rng.pick(&[300, 1 << 20]),
                progress_interval: Duration::from_millis(300),
            },
        }
    }
}

/// The bytes for one step of work: from a single record to everything.
pub(crate) fn draw_budget(rng: &mut Rng) -> usize {
    *rng.pick(&[1, 600, 3_000, 3_000, 1 << 20])
}
