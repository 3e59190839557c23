//! Compares the gateways of two servers, sequence by sequence, and prints what differs.

use std::process::ExitCode;
use std::time::Instant;

use anyhow::Result;

use super::{Pair, Request, brief, known, sequence};
use crate::pair::{Divergence, Report};
use crate::shrink::shrink;
use crate::{MAX_ATTEMPTS, Options, Totals, say, start};

/// The comparison that `--gateway` selects.
pub(crate) async fn compare(options: &Options) -> Result<ExitCode> {
    let started = Instant::now();
    let length = options.length.clamp(1, options.calls.max(1));
    let mut made = 0;
    let mut totals = Totals::default();
    let mut number = options.only.unwrap_or(0);
    while made < options.calls {
        let requests = sequence(options.seed, number, length);
        let report = run(options, &requests, &mut totals.version).await?;
        totals.add(&report);
        made += report.equal + report.known.len();
        if let Some(divergence) = report.divergence {
            let index = divergence.index;
            let head = format!("seed {}, sequence {number}, request {index}", options.seed);
            say(&format!("DIFFERENT: {head}: {}", brief(&requests[index])));
            explain(options, &requests[..=index], divergence).await;
        }
        let passed = totals.passed;
        let failed = totals.failed;
        let seconds = started.elapsed().as_secs();
        eprintln!(
            "sequence {number}: {passed} of {made} requests equal, {failed} sequences differ, {seconds} s"
        );
        if options.only.is_some() || failed >= options.max_failures {
            break;
        }
        number += 1;
    }
    let version = &totals.version;
    say(&format!("Known differences to the gateway of etcd {version}:"));
    Ok(totals.finish("requests", known::of_version(version)))
}

/// Sends requests to two fresh servers.
async fn run(options: &Options, requests: &[Request], version: &mut String) -> Result<Report> {
    let (servers, pair) = start(options).await?;
    pair.etcd_version().clone_into(version);
    let mut gateways = Pair::connect(servers[0].address, servers[1].address).await?;
    gateways.run(requests, version).await
}

/// Prints the requests that are needed for a difference, and both answers.
async fn explain(options: &Options, requests: &[Request], first: Divergence) {
    let wanted = requests.last().map(brief);
    let (short, last) = shrink(requests.to_vec(), MAX_ATTEMPTS, async |requests: &[Request]| {
        let report = run(options, requests, &mut String::new()).await;
        let found = report.ok()?.divergence?;
        // Without the requests before it, another request may differ. That is not the difference that was found.
        (requests.get(found.index).map(brief) == wanted).then_some(found)
    })
    .await;
    if last.is_none() {
        say("The difference did not appear again with fewer requests.");
    } else {
        say(&format!("These {} requests show the difference:", short.len()));
        let skipped = short.len().saturating_sub(SHOWN_REQUESTS);
        if skipped > 0 {
            say(&format!("  ... {skipped} earlier requests"));
        }
        for request in &short[skipped..] {
            say(&format!("  {}", brief(request)));
        }
    }
    let Divergence { etcd, quorate, .. } = last.unwrap_or(first);
    say(&format!("  etcd:    {etcd}\n  quorate: {quorate}"));
}

/// The number of requests that are printed, the last ones, if a difference needs more.
const SHOWN_REQUESTS: usize = 40;
