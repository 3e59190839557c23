//! Settings that etcd accepts, but that cannot be meant as they stand. They become what etcd makes of them,
//! or what is safe, and the log says so.

use super::{Options, values};
use quorate_server::{BcryptCost, Limits};
use std::time::Duration;

impl Options {
    /// Corrects such settings, with notes for the log.
    pub(crate) fn settle(&mut self) {
        let notes = &mut self.notes;
        self.security.settle(notes);
        let most = Limits::MOST_REQUEST_BYTES as u64;
        if self.limits.max_request_bytes > most {
            notes.push(format!(
                "--max-request-bytes {} exceeds the supported maximum; using {most}",
                self.limits.max_request_bytes
            ));
            self.limits.max_request_bytes = most;
        }
        if BcryptCost::new(self.auth.bcrypt_cost).is_none() {
            notes.push(format!(
                "--bcrypt-cost {} is outside the valid range of 4 to 31; using the default cost",
                self.auth.bcrypt_cost
            ));
        }
        let retention = &mut self.history.auto_compaction_retention;
        if self.history.auto_compaction_mode == "revision"
            && retention != "0"
            && values::duration(retention).is_ok()
        {
            notes.push(format!(
                "automatic compaction is disabled because --auto-compaction-retention {retention} is a \
                 duration but --auto-compaction-mode is revision; specify a number of revisions, or set \
                 the mode to periodic"
            ));
            "0".clone_into(retention);
        }
        self.settle_durations();
    }

    fn settle_durations(&mut self) {
        let notes = &mut self.notes;
        if self.history.watch_progress_notify_interval.is_zero() {
            self.history.watch_progress_notify_interval = DEFAULT_PROGRESS_INTERVAL;
        }
        let durations = [
            (
                "grpc-keepalive-interval",
                &mut self.connections.grpc_keepalive_interval,
                Duration::from_secs(1),
            ),
            (
                "grpc-keepalive-timeout",
                &mut self.connections.grpc_keepalive_timeout,
                Duration::from_secs(1),
            ),
            (
                "watch-progress-notify-interval",
                &mut self.history.watch_progress_notify_interval,
                Duration::from_millis(100),
            ),
            (
                "warning-unary-request-duration",
                &mut self.log.warning_unary_request_duration,
                Duration::from_millis(1),
            ),
            (
                "warning-apply-duration",
                &mut self.log.warning_apply_duration,
                Duration::from_millis(1),
            ),
        ];
        for (flag, duration, least) in durations {
            if !duration.is_zero() && *duration < least {
                notes.push(format!(
                    "--{flag} {duration:?} is below the minimum; using {least:?} (in a configuration file, \
                     a number without a unit means nanoseconds, so include a unit, as in 60s)"
                ));
                *duration = least;
            }
        }
    }
}

const DEFAULT_PROGRESS_INTERVAL: Duration = Duration::from_secs(600);
