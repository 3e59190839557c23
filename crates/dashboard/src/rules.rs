//! The limits of the page, which hold wherever it is served.

/// The content security policy: the browser runs only our files, and turns no string into markup. Other origins
/// that the page may call are added at the end.
pub const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; base-uri 'none'; \
                      form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; \
                      trusted-types 'none'; connect-src 'self'";

/// The methods of the gateway that the page calls, and that change nothing.
pub const READS: &[&str] = &[
    "v3/auth/authenticate",
    "v3/auth/role/get",
    "v3/auth/role/list",
    "v3/auth/user/get",
    "v3/auth/user/list",
    "v3/kv/range",
    "v3/lease/timetolive",
    "v3/watch",
];

/// The calls of the page that change something.
pub const EDITS: &[&str] = &[
    "undo/write",
    "v3/auth/role/add",
    "v3/auth/role/delete",
    "v3/auth/role/grant",
    "v3/auth/role/revoke",
    "v3/auth/user/add",
    "v3/auth/user/changepw",
    "v3/auth/user/delete",
    "v3/auth/user/grant",
    "v3/auth/user/revoke",
    "v3/kv/txn",
    "v3/lease/revoke",
];
