//! Waits with a time limit, and checks of the outcome of a call.

use std::fmt::Debug;
use std::time::Duration;

use tonic::Status;

/// Repeats an attempt until it succeeds. The test fails with the last error if that takes too long.
pub(crate) async fn retry<T, E: Debug>(attempt: impl AsyncFnMut() -> Result<T, E>) -> T {
    retry_within(TIMEOUT, attempt).await
}

/// Like `retry`, with its own time limit. The limit also ends an attempt that hangs.
pub(crate) async fn retry_within<T, E: Debug>(
    limit: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T, E>,
) -> T {
    let mut last_error = None;
    let attempts = async {
        loop {
            match attempt().await {
                Ok(value) => return value,
                Err(error) => last_error = Some(error),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let outcome = tokio::time::timeout(limit, attempts).await;
    outcome.unwrap_or_else(|_| panic!("waited {limit:?} in vain, last error: {last_error:?}"))
}

/// Waits for something that might hang. The test fails if that takes too long.
pub(crate) async fn in_time<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, work).await.expect("waited in vain")
}

/// Waits until a condition is true.
pub(crate) async fn eventually(what: &str, mut is_so: impl AsyncFnMut() -> bool) {
    retry(async || is_so().await.then_some(()).ok_or(what)).await;
}

/// Waits until `look` gives a value that is as wanted, and returns it.
pub(crate) async fn until<T: Debug>(mut look: impl AsyncFnMut() -> T, is_wanted: impl Fn(&T) -> bool) -> T {
    retry(async || {
        let found = look().await;
        if is_wanted(&found) { Ok(found) } else { Err(found) }
    })
    .await
}

/// The response to a call that must succeed.
#[track_caller]
pub(crate) fn ok<T>(result: Result<tonic::Response<T>, Status>) -> T {
    result.unwrap().into_inner()
}

/// Checks that a call failed with this error of etcd, including its code and text.
#[track_caller]
pub(crate) fn check_error<T>(result: Result<T, Status>, error: quorate_etcd_api::EtcdError) {
    let status = result.map(|_| ()).expect_err("the call should have failed");
    assert_eq!((status.code(), status.message()), (error.code(), error.message()));
}

/// Checks that a call failed with one of the errors for which etcd has only a text.
#[track_caller]
pub(crate) fn check_text<T: Debug>(result: Result<T, Status>, text: &str) {
    let status = result.unwrap_err();
    assert_eq!((status.code(), status.message()), (tonic::Code::Unknown, text));
}

/// Checks that a text contains each of these parts.
#[track_caller]
pub(crate) fn check_says(text: impl ToString, parts: &[&str]) {
    let text = text.to_string();
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing in: {text}");
    }
}

/// A timeout that is long enough even on a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
