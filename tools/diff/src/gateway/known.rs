//! The differences of the gateways that are known and intended. Each was seen on the versions of etcd that it
//! names.

use super::Request;
use super::answer::Answer;
use super::client::UNANSWERED;
use crate::known::{Known, is_among};

/// A request that some versions of etcd must not receive, because they would hold different data after it, or end.
/// Quorate receives it first, and its answer tells if it is such a request.
pub(super) struct WithheldRequest {
    name: &'static str,
    what: &'static str,
    versions: &'static [&'static str],
    path: &'static str,
    /// The error with which Quorate refuses the request.
    refusal: &'static str,
}

impl WithheldRequest {
    /// True if Quorate must be asked first.
    pub(super) fn may_be(request: &Request) -> bool {
        NOT_ASKED.iter().any(|it| request.plain_path().ends_with(it.path))
    }

    /// The name of the difference for which this version must not receive the request, by Quorate's answer.
    pub(super) fn of(request: &Request, quorate: &Answer, version: &str) -> Option<&'static str> {
        let mut those = NOT_ASKED.iter().filter(|it| is_among(version, it.versions));
        those
            .find(|it| request.plain_path().ends_with(it.path) && quorate.error().starts_with(it.refusal))
            .map(|it| it.name)
    }
}

/// The names and descriptions of all differences to this version.
pub(super) fn of_version(version: &str) -> impl Iterator<Item = (&'static str, &'static str)> {
    let known = KNOWN.iter().map(|it| (it.name, it.what, it.versions));
    let all = known.chain(NOT_ASKED.iter().map(|it| (it.name, it.what, it.versions)));
    all.filter(move |(_, _, versions)| is_among(version, versions))
        .map(|(name, what, _)| (name, what))
}

const NOT_ASKED: &[WithheldRequest] = &[
    WithheldRequest {
        name: "alarm-of-none",
        what: "Quorate refuses to raise the alarm NONE; etcd raises it, and 3.4 ends if the alarm is raised for \
               no member.",
        versions: &[],
        path: "/maintenance/alarm",
        refusal: "quorate: an alarm type is required to activate an alarm",
    },
    WithheldRequest {
        name: "no-right",
        what: "etcd 3.4 panics when a request to grant a right names no right; newer versions and Quorate \
               refuse it.",
        versions: &["3.4."],
        path: "/auth/role/grant",
        refusal: "etcdserver: permission not given",
    },
    WithheldRequest {
        name: "permission-range",
        what: "Quorate refuses a right to an empty range, whatever the role, as the newest etcd does; etcd 3.4 \
               and 3.5.1 grant it.",
        versions: &["3.4.", "3.5.1"],
        path: "/auth/role/grant",
        refusal: "etcdserver: invalid auth management",
    },
];

/// The differences of all other requests.
pub(super) const KNOWN: &[Known<Request, Answer>] = &[
    Known {
        name: "words-of-the-parser",
        what: "Both refuse a body that cannot be read with status 400 and code 3, each with the text of its own \
               parser.",
        versions: &[],
        covers: |_, etcd, quorate| {
            is_unread_by_etcd(etcd) && is_unread(quorate) && etcd.content_type == quorate.content_type
        },
    },
    Known {
        name: "unreadable-streams",
        what: "If a client sends a stream that cannot be read, etcd refuses it with status 500 and code 2; \
               Quorate uses 400 and 3, as for any other body.",
        versions: &[],
        covers: |request, etcd, quorate| {
            is_stream(request) && etcd.is_refused_as(500, 2) && is_unread(quorate)
        },
    },
    Known {
        name: "streams-that-break-off",
        what: "If a client's stream becomes unreadable, etcd answers the part before that and reports no error; \
               Quorate refuses the whole stream.",
        versions: &[],
        covers: |request, etcd, quorate| is_stream(request) && etcd.is_success() && is_unread(quorate),
    },
    Known {
        name: "other-methods",
        what: "Both answer methods other than POST with 405, Quorate in JSON, etcd in plain text.",
        versions: &[],
        covers: |request, etcd, quorate| {
            request.method != "POST"
                && etcd.status == 405
                && etcd.body == "Method Not Allowed\n"
                && quorate.is_refused_as(405, 12)
        },
    },
    Known {
        name: "types-of-head",
        what: "Both answer HEAD with the same status (404 or 405) and no body. Only the content type differs.",
        versions: &[],
        covers: |request, etcd, quorate| {
            request.method == "HEAD"
                && etcd.status == quorate.status
                && [404, 405].contains(&etcd.status)
                && etcd.body == quorate.body
        },
    },
    Known {
        name: "no-such-path",
        what: "Both answer an unknown path with 404, Quorate in JSON, etcd in plain text.",
        versions: &[],
        covers: |_, etcd, quorate| {
            etcd.status == 404 && etcd.body == "Not Found\n" && quorate.is_refused_as(404, 5)
        },
    },
    Known {
        name: "redirects",
        what: "etcd redirects (301) from a path with \"//\" or \"..\", and from /v3, to the plain path, which \
               few clients follow with a POST; Quorate answers 404.",
        versions: &[],
        covers: |request, etcd, quorate| {
            let is_plain =
                !(request.path.contains("//") || request.path.contains("..") || request.path == "/v3");
            etcd.status == 301 && quorate.status == 404 && !is_plain
        },
    },
    Known {
        name: "newer-paths",
        what: "Quorate serves HashKV at /v3/maintenance/hashkv, as newer versions do; etcd 3.4 and 3.5.1 have \
               no path for it. etcd 3.4 has none for AuthStatus and Downgrade either.",
        versions: &["3.4.", "3.5.1"],
        covers: |request, etcd, quorate| {
            let paths = ["/maintenance/hashkv", "/auth/status", "/maintenance/downgrade"];
            paths.iter().any(|it| request.plain_path().ends_with(it))
                && etcd.status == 404
                && (etcd.body == "Not Found\n" || request.method == "HEAD")
                && match request.method {
                    "POST" => quorate.is_success() || quorate.is_refused_by_code(),
                    "HEAD" => quorate.status == 405,
                    _ => quorate.is_refused_as(405, 12),
                }
        },
    },
    Known {
        name: "status-of-preconditions",
        what: "FailedPrecondition (code 9) has the HTTP status 412 in etcd 3.4, 400 in newer ones and in Quorate.",
        versions: &["3.4."],
        covers: |_, etcd, quorate| {
            etcd.body == quorate.body && etcd.is_refused_as(412, 9) && quorate.is_refused_as(400, 9)
        },
    },
    Known {
        name: "after-the-body",
        what: "Quorate refuses a body with text after its JSON; etcd ignores that text.",
        versions: &[],
        covers: |_, etcd, quorate| {
            quorate.is_refused_as(400, 3)
                && quorate
                    .error()
                    .starts_with("quorate: the request is not valid JSON: trailing characters")
                && (etcd.is_success() || etcd.is_refused_by_code())
        },
    },
    Known {
        name: "null-for-a-request",
        what: "Quorate refuses `null` as a request; etcd treats it as an empty request.",
        versions: &[],
        covers: |request, etcd, quorate| {
            request.body == "null" && is_unread(quorate) && (etcd.is_success() || etcd.is_refused_by_code())
        },
    },
    Known {
        name: "null-in-a-list",
        what: "Quorate refuses `null` as a message in a list; etcd 3.5 treats it as an empty message, and in \
               3.4 the gateway panics and closes the connection.",
        versions: &["3.4.", "3.5."],
        covers: |request, etcd, quorate| {
            let refused_for = |reason| quorate.error().contains(reason);
            let is_after_all = refused_for("trailing characters") && !etcd.has_response();
            let is_meant =
                request.body.contains("[null]") && (refused_for("invalid type: null") || is_after_all);
            is_meant && is_unread(quorate) && !is_unread_by_etcd(etcd) && etcd.body != UNANSWERED
        },
    },
    Known {
        name: "forms-of-base64",
        what: "Quorate accepts base64 without padding or in the URL alphabet, as newer versions do, and refuses \
               line breaks; etcd 3.4 and 3.5 do the opposite.",
        versions: &["3.4.", "3.5."],
        covers: |request, etcd, quorate| {
            let has = |form| request.body.contains(form);
            let newer = etcd.is_refused_as(400, 3)
                && etcd.error().starts_with("illegal base64 data")
                && !is_unread(quorate)
                && (has("\"YQ\"") || has("\"_-8=\""));
            let older = quorate.is_refused_as(400, 3)
                && quorate.error().contains("invalid base64")
                && !is_unread_by_etcd(etcd)
                && has("YQ==\\n");
            newer || older
        },
    },
    Known {
        name: "forms-of-bytes",
        what: "Quorate accepts bytes only as base64; etcd 3.4 and 3.5 accept an array of numbers as well.",
        versions: &["3.4.", "3.5."],
        covers: |_, etcd, quorate| {
            let is_array = ["key", "range_end", "value", "name"].iter().any(|field| {
                let refusal = format!("invalid type: sequence, expected a value of the field {field} ");
                quorate.error().contains(&refusal)
            });
            is_unread(quorate) && is_array && !is_unread_by_etcd(etcd)
        },
    },
    Known {
        name: "forms-of-numbers",
        what: "Quorate accepts a whole number in every form with a single meaning (1e0, 1.0, \"+1\", \"01\", \
               -0), but no text that is not a number (\" 1\", \"null\"); etcd 3.4 and 3.5 do the opposite.",
        versions: &["3.4.", "3.5."],
        covers: |request, etcd, quorate| {
            let has = |forms: &[&str]| forms.iter().any(|form| request.body.contains(form));
            let newer = (is_unread_by_etcd(etcd) || is_stream(request) && etcd.is_refused_as(500, 2))
                && !is_unread(quorate)
                && has(&["1.0", "1e0", "\"+1\"", "\"01\"", "-0"]);
            let older = is_unread(quorate)
                && quorate.error().ends_with("invalid digit found in string")
                && !is_unread_by_etcd(etcd)
                && has(&["\" 1\"", "\"null\""]);
            newer || older
        },
    },
    Known {
        name: "codes-of-queues",
        what: "Errors of locks and elections always have code Unknown (2) and status 500 in etcd; Quorate uses \
               the code that the same error has elsewhere. The texts are the same.",
        versions: &[],
        covers: |request, etcd, quorate| {
            let of_queues = request.path.contains("/lock/") || request.path.contains("/election/");
            of_queues
                && etcd.is_refused_as(500, 2)
                && etcd.error() == quorate.error()
                && quorate.is_refused_by_code()
                && etcd.content_type == quorate.content_type
        },
    },
    Known {
        name: "login-with-a-token",
        what: "etcd 3.4 refuses a login by name and password if the request also has an invalid token; newer \
               versions and Quorate accept it.",
        versions: &["3.4."],
        covers: |request, etcd, quorate| {
            request.plain_path().ends_with("/auth/authenticate")
                && request.token.is_some()
                && etcd.is_refused_as(401, 16)
                && etcd.error() == "etcdserver: invalid auth token"
                && quorate.is_success()
        },
    },
    Known {
        name: "member-change-unanswered",
        what: "Quorate answers that there is no such member; etcd 3.4 and 3.5.1 sometimes do not answer a \
               change of members (their raft drops one while another is not applied).",
        versions: &["3.4.", "3.5.1"],
        covers: |request, etcd, quorate| {
            request.changes_members()
                && etcd.body == UNANSWERED
                && quorate.error() == "etcdserver: member not found"
        },
    },
    Known {
        name: "nothing-to-cancel",
        what: "Canceling a downgrade that is not under way is an error in etcd 3.5.1, but not in newer versions \
               and Quorate.",
        versions: &["3.5.1"],
        covers: |request, etcd, quorate| {
            request.plain_path().ends_with("/maintenance/downgrade")
                && etcd.error() == "etcdserver: no inflight downgrade job"
                && quorate.is_success()
        },
    },
    Known {
        name: "alarm-header",
        what: "etcd 3.4 answers Alarm without a header; 3.5 and Quorate give one.",
        versions: &["3.4."],
        covers: |request, etcd, quorate| {
            let mut bare = quorate.body.clone();
            if let Some(fields) = bare.as_object_mut() {
                fields.remove("header");
            }
            request.plain_path().ends_with("/maintenance/alarm")
                && etcd.is_success()
                && quorate.is_success()
                && etcd.body == bare
        },
    },
];

/// True if Quorate has refused a body that it could not read.
fn is_unread(quorate: &Answer) -> bool {
    let reasons = [
        "quorate: the request is not ",
        "quorate: the request body ends with an incomplete ",
        "quorate: each message in a request stream must be ",
    ];
    let is_so = |text: &str| {
        reasons.iter().any(|reason| text.starts_with(reason)) || text.ends_with(" is out of range")
    };
    quorate.is_refused_as(400, 3) && is_so(quorate.error())
}

/// True if etcd has refused a body with an error of its parser, not one of its own.
fn is_unread_by_etcd(etcd: &Answer) -> bool {
    etcd.is_refused_as(400, 3) && !etcd.error().starts_with("etcdserver: ")
}

/// True if clients send a stream to this method.
fn is_stream(request: &Request) -> bool {
    request.plain_path().ends_with("/lease/keepalive")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(status: u16, error: &str, code: i32) -> Answer {
        let body = serde_json::json!({"error": error, "message": error, "code": code});
        Answer::new(status, "application/json", body.to_string().as_bytes())
    }

    fn name(path: &str, body: &str, etcd: &Answer, quorate: &Answer, version: &str) -> Option<&'static str> {
        let request = Request::post(path, None, body.to_owned());
        let known = KNOWN
            .iter()
            .find(|known| known.covers(&request, etcd, quorate, version));
        known.map(|known| known.name)
    }

    #[test]
    fn a_difference_is_known_for_its_reason_only() {
        let (path, body) = ("kv/put", "{\"lease\":\"01\"}");
        let unread = answer(400, "invalid character '1' after top-level value", 3);
        let (refused, found) = (
            answer(400, "etcdserver: key is not provided", 3),
            answer(404, "etcdserver: requested lease not found", 5),
        );
        assert_eq!(
            name(path, body, &unread, &found, "3.4.23"),
            Some("forms-of-numbers")
        );
        assert_eq!(name(path, body, &unread, &found, "3.6.0"), None);
        assert_eq!(name(path, "{\"lease\":1}", &unread, &found, "3.4.23"), None);
        assert_eq!(name(path, body, &refused, &found, "3.4.23"), None);
    }

    #[test]
    fn the_status_of_a_precondition_is_that_of_a_version() {
        let error = "etcdserver: user name not found";
        let (old, new) = (answer(412, error, 9), answer(400, error, 9));
        let path = "auth/user/get";
        assert_eq!(
            name(path, "{}", &old, &new, "3.4.23"),
            Some("status-of-preconditions")
        );
        assert_eq!(name(path, "{}", &old, &new, "3.5.1"), None);
        assert_eq!(name(path, "{}", &old, &answer(400, "other", 9), "3.4.23"), None);
    }

    #[test]
    fn what_is_not_asked_is_said_by_quorate() {
        let refusal = answer(400, "etcdserver: permission not given", 3);
        let request = Request::post("auth/role/grant", None, "{}".to_owned());
        assert!(WithheldRequest::may_be(&request));
        assert_eq!(
            WithheldRequest::of(&request, &refusal, "3.4.23"),
            Some("no-right")
        );
        assert_eq!(WithheldRequest::of(&request, &refusal, "3.5.1"), None);
        let other = answer(400, "etcdserver: role name not found", 9);
        assert_eq!(WithheldRequest::of(&request, &other, "3.4.23"), None);
    }
}
