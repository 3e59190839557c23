//! The HTTP API. It has no authentication, which a real service needs at least for the `/admin` routes.

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Json, Router, routing};
use quorate::{ReadError, ReplicaWithSessions, SessionError, SessionOf};
use quorate_sqlite::rusqlite::ErrorCode;
use serde::Deserialize;

use crate::machine::{Bookmarks, Command};
use crate::sql::{Bookmark, Error};

#[derive(Clone)]
pub(crate) struct App {
    pub(crate) node: ReplicaWithSessions<Bookmarks>,
    pub(crate) session: SessionOf<Bookmarks>,
}

pub(crate) fn router(app: App) -> Router {
    Router::new()
        .route("/bookmarks", routing::post(add))
        .route("/bookmarks/{id}", routing::delete(delete))
        .route("/search/{phrase}", routing::get(search))
        .route("/admin/status", routing::get(status))
        .route("/admin/backup", routing::post(backup))
        .route("/admin/retry-migration", routing::post(retry_migration))
        .with_state(app)
}

#[derive(Deserialize)]
struct NewBookmark {
    url: String,
    title: String,
}

async fn add(State(app): State<App>, Json(new): Json<NewBookmark>) -> Result<Json<i64>, HttpError> {
    let NewBookmark { url, title } = new;
    Ok(Json(app.session.propose(Command::Add { url, title }).await??))
}

async fn delete(State(app): State<App>, Path(id): Path<i64>) -> Result<Json<i64>, HttpError> {
    Ok(Json(app.session.propose(Command::Delete { id }).await??))
}

async fn search(State(app): State<App>, Path(text): Path<String>) -> Result<Json<Vec<Bookmark>>, HttpError> {
    Ok(Json(app.node.read(text).await??))
}

async fn status(State(app): State<App>) -> String {
    app.node.overview().to_string()
}

async fn backup(State(app): State<App>) -> Result<String, HttpError> {
    app.node.backup(BACKUP_FILE).await.map_err(HttpError::internal)?;
    Ok(format!("wrote {BACKUP_FILE}"))
}

async fn retry_migration(State(app): State<App>) -> Result<&'static str, HttpError> {
    app.node.retry_migration().await.map_err(HttpError::internal)?;
    Ok("done")
}

struct HttpError(StatusCode, String);

impl HttpError {
    fn internal(error: impl ToString) -> Self {
        Self(StatusCode::INTERNAL_SERVER_ERROR, error.to_string())
    }
}

impl From<Error> for HttpError {
    fn from(error: Error) -> Self {
        match error {
            Error::NotFound => Self(StatusCode::NOT_FOUND, "no such bookmark".to_owned()),
            Error::Sql(error) if error.code() == Some(ErrorCode::ConstraintViolation) => {
                Self(StatusCode::UNPROCESSABLE_ENTITY, error.to_string())
            }
            Error::Sql(error) => Self::internal(error),
        }
    }
}

impl From<SessionError> for HttpError {
    fn from(error: SessionError) -> Self {
        let status = if error.may_have_been_applied() {
            StatusCode::GATEWAY_TIMEOUT
        } else if error.is_retryable() {
            StatusCode::SERVICE_UNAVAILABLE
        } else {
            StatusCode::INTERNAL_SERVER_ERROR
        };
        Self(status, error.to_string())
    }
}

impl From<ReadError> for HttpError {
    fn from(error: ReadError) -> Self {
        if error.is_retryable() {
            Self(StatusCode::SERVICE_UNAVAILABLE, error.to_string())
        } else {
            Self::internal(error)
        }
    }
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        (self.0, self.1).into_response()
    }
}

const BACKUP_FILE: &str = "bookmarks.backup";
