//! Measures how fast five nodes are simulated.
//!
//! Nothing goes wrong, and the nodes tick as in production. For an idle cluster, and for one with a moderate load,
//! look at the simulated seconds a second; for a busy one, at the events a second.

use std::time::{Duration, Instant};

use anyhow::anyhow;
use quorate_sim::{Kind, Load, Options, Size};

pub(crate) fn run() -> anyhow::Result<()> {
    for (name, load, seconds) in [
        ("idle", Load::Idle, 1_000),
        ("moderate", Load::Moderate, 1_000),
        ("busy", Load::Drawn, 60),
    ] {
        let options = Options {
            size: Size::Exactly(5),
            kind: Kind::Calm,
            load,
            duration: Duration::from_secs(seconds),
            ..Options::default()
        };
        println!("{name}: {}", speed(&options)?);
    }
    Ok(())
}

/// The speed on one core, over several seeds.
fn speed(options: &Options) -> anyhow::Result<String> {
    let (mut micros, mut events, mut answered) = (0, 0, 0);
    let started = Instant::now();
    for seed in 0..SEEDS {
        let report = quorate_sim::run(seed, options).map_err(|failure| anyhow!("{failure}"))?;
        micros += report.time.0;
        events += report.events;
        answered += report.operations.answered;
    }
    let (real, simulated) = (started.elapsed().as_secs_f64(), micros as f64 / 1e6);
    Ok(format!(
        "{:.0} simulated seconds a second, {:.0} events a second; {:.1} operations a simulated second",
        simulated / real,
        events as f64 / real,
        answered as f64 / simulated,
    ))
}

const SEEDS: u64 = 5;
