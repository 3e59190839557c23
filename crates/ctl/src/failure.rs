//! Failures of `quorate ctl`, with etcdctl's exit codes and texts.

use crate::endpoint::cause;
use quorate_etcd_api::EtcdError;
use quorate_operations::terminal::output::StdoutClosed;
use std::error::Error;
use std::fmt;
use tonic::{Code, Status};

/// The failure of a command, with the exit code of the process.
#[derive(Debug)]
pub(crate) enum Failure {
    /// A message for standard error.
    Said {
        /// The exit code.
        code: u8,
        /// The text after `Error: `.
        message: String,
        /// The gRPC status that caused the failure, if any.
        status: Option<Box<Status>>,
    },
    /// An exit code alone: the messages are printed already.
    Silent(u8),
    /// Nobody reads standard output any more. The command ends quietly, with success.
    StdoutClosed,
}

/// The exit codes of etcdctl.
pub(super) mod code {
    pub(crate) const ERROR: u8 = 1;
    pub(crate) const BAD_CONNECTION: u8 = 2;
    pub(crate) const INVALID_INPUT: u8 = 3;
    pub(crate) const BAD_FEATURE: u8 = 4;
    pub(crate) const INTERRUPTED: u8 = 5;
    pub(crate) const BAD_ARGUMENTS: u8 = 128;
}

/// The message of a request that timed out.
pub(super) const DEADLINE: &str = "context deadline exceeded";

impl Failure {
    pub(super) fn with(code: u8, message: impl Into<String>) -> Self {
        Self::Said {
            code,
            message: message.into(),
            status: None,
        }
    }

    pub(super) fn error(message: impl Into<String>) -> Self {
        Self::with(code::ERROR, message)
    }

    pub(super) fn arguments(message: impl Into<String>) -> Self {
        Self::with(code::BAD_ARGUMENTS, message)
    }

    pub(super) fn deadline() -> Self {
        Self::error(DEADLINE)
    }

    /// The same failure with the message that `wrap` makes of its own.
    pub(super) fn within(self, wrap: impl FnOnce(&str) -> String) -> Self {
        match self {
            Self::Said {
                code,
                message,
                status,
            } => Self::Said {
                code,
                message: wrap(&message),
                status,
            },
            Self::Silent(_) | Self::StdoutClosed => self,
        }
    }

    /// The same failure with another exit code.
    pub(super) fn exits_with(self, code: u8) -> Self {
        match self {
            Self::Said { message, status, .. } => Self::Said {
                code,
                message,
                status,
            },
            Self::Silent(_) | Self::StdoutClosed => self,
        }
    }

    /// The gRPC status that caused the failure, if any.
    pub(super) fn status(&self) -> Option<&Status> {
        match self {
            Self::Said { status, .. } => status.as_deref(),
            Self::Silent(_) | Self::StdoutClosed => None,
        }
    }

    /// True if the connection failed for a reason other than a timeout.
    pub(super) fn is_transport_error(&self) -> bool {
        self.status()
            .is_some_and(|status| is_of_connection(status) && status.code() != Code::DeadlineExceeded)
    }

    /// The message, or an empty text if there is none.
    pub(super) fn message(&self) -> &str {
        match self {
            Self::Said { message, .. } => message,
            Self::Silent(_) | Self::StdoutClosed => "",
        }
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Self::Said {
            code: code::ERROR,
            message: text(&status),
            status: Some(Box::new(status)),
        }
    }
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        match error.is::<StdoutClosed>() {
            true => Self::StdoutClosed,
            false => Self::error(format!("{error:#}")),
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.message())
    }
}

/// The message of a status as etcd's Go client shows it: errors of etcd's own without a code.
pub(super) fn text(status: &Status) -> String {
    let message = status.message();
    let is_known = EtcdError::ALL.iter().any(|error| error.message() == message);
    let code = status.code();
    if is_known {
        message.to_string()
    } else if code == Code::DeadlineExceeded {
        DEADLINE.to_string()
    } else if is_of_connection(status) {
        format!(
            "rpc error: code = Unavailable desc = transport: {}",
            cause(status)
        )
    } else {
        format!("rpc error: code = {} desc = {message}", name(code))
    }
}

/// True if the status does not come from the server: the connection broke, or was never made.
pub(super) fn is_of_connection(status: &Status) -> bool {
    status.source().is_some()
}

/// True if the endpoint cannot serve a request now, while another one may.
pub(super) fn is_unavailable(status: &Status) -> bool {
    status.code() == Code::Unavailable || is_of_connection(status)
}

/// The name of a code in Go.
fn name(code: Code) -> String {
    match code == Code::Cancelled {
        true => "Canceled".to_string(),
        false => format!("{code:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statuses_read_as_etcds_client_shows_them() {
        let known = Status::invalid_argument("etcdserver: key is not provided");
        assert_eq!(text(&known), "etcdserver: key is not provided");
        let foreign = Status::cancelled("no");
        assert_eq!(text(&foreign), "rpc error: code = Canceled desc = no");
        assert_eq!(text(&Status::deadline_exceeded("x")), DEADLINE);
    }

    #[test]
    fn a_transport_error_is_recognized_after_its_message_is_replaced() {
        let mut status = Status::unavailable("reset");
        assert!(!Failure::from(status.clone()).is_transport_error());
        status.set_source(std::sync::Arc::new(fmt::Error));
        let failure = Failure::from(status).within(|_| String::new());
        assert!(failure.exits_with(code::BAD_CONNECTION).is_transport_error());
    }
}
