//! A bookmark service with an HTTP API and a replicated SQLite database. `quorate docs library-sqlite` explains it
//! step by step.
//!
//! Member N keeps its data in `./quorate-bookmarks/N`, and serves HTTP on port 8150 + N of 127.0.0.1.
//!
//! Usage: `MEMBERS=1 cargo run -p quorate-sqlite --example bookmarks -- 1 serve`

mod http;
mod machine;
mod sql;
#[cfg(test)]
mod tests;

use std::error::Error;
use std::io::{Write, stderr, stdout};
use std::process::ExitCode;
use std::time::Duration;

use quorate::{Config, ReplicaWithSessions, SessionLimits, SetupWithSessions};
use quorate_sqlite::Sqlite;
use tokio::net::TcpListener;

use crate::http::App;
use crate::machine::Bookmarks;

fn main() -> ExitCode {
    tracing_subscriber::fmt().with_writer(stderr).init();
    if let Err(error) = run() {
        eprintln!("error: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn run() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let (id, action) = arguments.split_first().ok_or(USAGE)?;
    let id = parse_digit(id)?;
    let members = std::env::var("MEMBERS").map_or(Ok(3), |text| parse_digit(&text))?;
    let config = Config::new(id)
        .cluster_name("bookmarks")
        .peers((1..=members).map(|id| (id, format!("127.0.0.1:715{id}"))))
        .data_dir(format!("quorate-bookmarks/{id}"));

    match action {
        ["serve"] => serve(&config, &format!("127.0.0.1:815{id}"))?,
        ["import", file] => {
            setup(&config, Sqlite::default().import_from(file)).bootstrap()?;
            writeln!(stdout(), "imported {file}")?;
        }
        ["rehearse", file] => {
            let rehearsal = setup(&config, Sqlite::default()).rehearse_migration(file)?;
            writeln!(
                stdout(),
                "migrated to version {} in {:.0?}",
                rehearsal.to,
                rehearsal.duration
            )?;
        }
        ["restore", file] => {
            config.restore(file)?;
            writeln!(stdout(), "restored {file}")?;
        }
        ["export", backup, file] => {
            quorate_sqlite::export_backup(backup, file)?;
            writeln!(stdout(), "exported {file}")?;
        }
        _ => return Err(USAGE.into()),
    }
    Ok(())
}

fn parse_digit(text: &str) -> Result<u64, &'static str> {
    text.parse()
        .ok()
        .filter(|digit| (1..=9).contains(digit))
        .ok_or(USAGE)
}

fn setup(config: &Config, db: Sqlite) -> SetupWithSessions<Bookmarks> {
    config
        .machine(Bookmarks { db })
        .with_sessions(SessionLimits::default())
}

#[tokio::main]
async fn serve(config: &Config, address: &str) -> Result<(), Box<dyn Error>> {
    let node = setup(config, Sqlite::default()).start()?;
    tokio::select! {
        result = node.run_until_signal() => result?,
        result = serve_http(node.clone(), address) => result?,
    }
    Ok(())
}

async fn serve_http(node: ReplicaWithSessions<Bookmarks>, address: &str) -> Result<(), Box<dyn Error>> {
    let listener = TcpListener::bind(address).await?;
    // Opening a session requires a quorum, and the other members may not have started yet.
    let session = loop {
        match node.open_session().await {
            Err(error) if error.is_retryable() => tokio::time::sleep(Duration::from_secs(1)).await,
            result => break result?,
        }
    };
    Ok(axum::serve(listener, http::router(App { node, session })).await?)
}

const USAGE: &str = "usage: [MEMBERS=3] bookmarks ID (serve | import FILE | rehearse FILE | restore FILE | \
                     export BACKUP FILE), where MEMBERS and ID are from 1 to 9";
