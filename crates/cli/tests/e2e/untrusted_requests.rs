//! What a web page or a client without a login can do to a member with default settings.

use crate::support::{ctl, http, on_cluster};
use anyhow::ensure;

fn post(path: &str, headers: &str) -> String {
    format!("POST {path} HTTP/1.1\r\nConnection: close\r\n{headers}")
}

#[test]
fn web_pages_are_refused_but_other_clients_may_use_any_host_name() {
    on_cluster(1, "", async |cluster| {
        let address = cluster.endpoint(0);
        for (headers, expected) in [
            (format!("Host: {address}\r\nOrigin: http://evil.test\r\n"), false),
            (format!("Host: {address}\r\nOrigin: null\r\n"), false),
            (
                "Host: evil.test\r\nOrigin: http://evil.test\r\n".to_owned(),
                false,
            ),
            ("Host: store.test\r\n".to_owned(), true),
        ] {
            ctl(cluster, 0, &["put", "k", "v"])?;
            let (status, _) = http(
                address,
                &post("/v3/kv/deleterange", &headers),
                r#"{"key":"aw=="}"#,
            )?;
            let is_deleted = ctl(cluster, 0, &["get", "k"])?.is_empty();
            ensure!(
                (status == 200, is_deleted) == (expected, expected),
                "{headers}: {status}"
            );
        }
        Ok(())
    });
}

#[test]
fn refused_request_needs_only_a_few_times_its_size() {
    on_cluster(1, "", async |cluster| {
        let address = cluster.endpoint(0);
        let peak_bytes = || anyhow::Ok(cluster.proc_number(0, "status", "VmHWM:")? * 1024);
        let body = format!(
            r#"{{"success":[{}{{}}]}}"#,
            r#"{"request_put":{}},"#.repeat(300_000)
        );
        let refuse = |path: &str, expected: &str| {
            let head = post(
                path,
                &format!("Host: {address}\r\nContent-Type: application/json\r\n"),
            );
            let before = peak_bytes()?;
            let (status, response) = http(address, &head, &body)?;
            ensure!(
                matches!(status, 400..429) && response.contains(expected),
                "{response}"
            );
            let growth = peak_bytes()? - before;
            ensure!(growth < 8 * body.len() as u64, "{path} took {growth} bytes");
            Ok(())
        };
        ctl(cluster, 0, &["put", "k", "v"])?;
        refuse("/v3/kv/txn", "too many operations")?;
        refuse("/dashboard/api/list", "too many values")?;

        for words in ["user add root:secret", "user grant-role root root", "auth enable"] {
            ctl(cluster, 0, &Vec::from_iter(words.split(' ')))?;
        }
        refuse("/v3/kv/txn", "user name is empty")
    });
}
