//! The static files of the page, for programs that serve or export them.

/// A file of the page.
pub struct File {
    /// Its name. All files are in one folder.
    pub name: &'static str,
    /// Its media type.
    pub media_type: &'static str,
    /// Its content.
    pub bytes: &'static [u8],
}

/// Finds a file by its name.
#[must_use]
pub fn file(name: &str) -> Option<&'static File> {
    FILES.iter().find(|file| file.name == name)
}

macro_rules! files {
    ($($media_type:literal: $($name:literal)*;)*) => {
        &[$($(File { name: $name, media_type: $media_type, bytes: include_bytes!(concat!("../web/", $name)) },)*)*]
    };
}

/// All files. `cargo run -p xtask -- lab` builds `lab.wasm.gz` and `sources.json`.
pub static FILES: &[File] = files! {
    "text/html; charset=utf-8": "index.html";
    "text/css; charset=utf-8": "page.css" "narrow.css" "picture.css" "teaching.css";
    "text/javascript; charset=utf-8": "main.js" "dom.js" "engine.js" "timeline.js" "player.js" "ring.js" "logs.js"
        "inspector.js" "guide.js" "console.js" "controls.js" "offline.js" "geometry.js" "callouts.js"
        "tallies.js" "step.js" "tour.js" "practice.js" "machines.js";
    "image/svg+xml": "icon.svg";
    "application/json": "sources.json";
    "application/gzip": "lab.wasm.gz";
};
