//! The Rust code of the README and the library guide. If this crate compiles, the names that users see still exist.
//!
//! `build.rs` combines each page with its file in `frames`.

#![allow(
    unused,
    unreachable_pub,
    clippy::all,
    clippy::pedantic,
    clippy::restriction,
    reason = "the pages show fragments, which nothing calls"
)]

mod machines;
#[path = "../../../crates/replica/examples/redb_store/store.rs"]
mod redb_store;
#[path = "../../../crates/sqlite/examples/bookmarks/sql.rs"]
mod sql;

type Outcome = Result<(), Box<dyn std::error::Error>>;

macro_rules! pages {
    ($($page:ident)*) => {
        $(mod $page {
            include!(concat!(env!("OUT_DIR"), "/", stringify!($page), ".rs"));
        })*
    };
}

pages!(readme crate_readme guide clients operating sqlite stores testing upgrading);
