mod existing_sql {
    use quorate_sqlite::SqlError;
    use quorate_sqlite::rusqlite::{self, Connection};
    use serde::{Deserialize, Serialize};

    //> 1
    //> 2
}

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use quorate::{Config, ReplicaWithSessions, SessionError, SessionLimits, SessionOf, SetupWithSessions};
use quorate_sim::{Random, Simulation};

//> 3

async fn run(id: u64, file: &str) -> crate::Outcome {
    //> 4
    //> 7
    //> 9
    Ok(())
}

struct HttpError(StatusCode, String);

impl From<Error> for HttpError {
    fn from(_error: Error) -> Self {
        Self(StatusCode::NOT_FOUND, String::new())
    }
}

impl From<quorate::ReadError> for HttpError {
    fn from(error: quorate::ReadError) -> Self {
        Self(StatusCode::SERVICE_UNAVAILABLE, error.to_string())
    }
}

//> 5
//> 6

fn migration(version: u32) -> &'static str {
    match version {
        //> 8
        _ => "",
    }
}

//> 10
