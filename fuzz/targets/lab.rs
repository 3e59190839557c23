//! URLs of the laboratory: any text is a script or a named error. A script is read as it was written, and runs.

#![no_main]

use libfuzzer_sys::fuzz_target;
use quorate_lab::{Bugs, Run, Script, Tracing};

fuzz_target!(|url: &str| {
    if let Ok(mut script) = url.parse::<Script>() {
        assert_eq!(script.to_string().parse().as_ref(), Ok(&script));
        script.time = Some(script.time.unwrap_or(0).min(4000));
        _ = Run::replay(&script, Bugs::Absent, Tracing::Hash);
    }
});
