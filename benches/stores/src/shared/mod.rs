//! The code that the Quorate and hiqlite binaries share, so that both libraries get the same load.

pub mod load;
pub mod workloads;

pub const MEMBERS: [u64; 3] = [1, 2, 3];

pub const CREATE_TABLE: &str = "CREATE TABLE texts (id INTEGER PRIMARY KEY, text TEXT NOT NULL)";
pub const INSERT_TEXT: &str = "INSERT INTO texts (text) VALUES ($1)";
pub const SELECT_TEXT: &str = "SELECT text FROM texts WHERE id = $1";
/// Rows are never deleted, so the highest ID is the number of rows. Unlike `count(*)`, it needs no table scan.
pub const COUNT_ROWS: &str = "SELECT coalesce(max(id), 0) AS count FROM texts";

pub fn peer_address(member: u64) -> String {
    format!("127.0.0.1:2741{member}")
}

pub fn client_address(member: u64) -> String {
    format!("127.0.0.1:2742{member}")
}

/// Sends the log to standard error, because standard output is for results.
pub fn start_logging() {
    tracing_subscriber::fmt()
        .with_ansi(false)
        .with_writer(std::io::stderr)
        .init();
}

/// Prints the result for `measure.py`, and exits without waiting for the members to shut down.
pub fn finish(result: &serde_json::Value) -> ! {
    println!("{result}");
    std::process::exit(0)
}
