//! `quorate ctl undo` against a real member.

use crate::harness::{block_on, eventually};
use crate::support::{Site, assert_says, patient_command};
use anyhow::{Context, Result, ensure};
use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;

struct Member {
    endpoint: String,
}

impl Member {
    /// Runs a command, calls `meanwhile` when it asks a question, and then answers with `input`. Returns its
    /// success and all that it printed.
    fn run(&self, words: &str, input: &str, meanwhile: Option<&str>) -> Result<(bool, String)> {
        let mut command = patient_command(&format!("ctl --endpoints {} {words}", self.endpoint));
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        if let Some(words) = meanwhile {
            BufReader::new(child.stdout.as_mut().context("no output")?).read_until(b'?', &mut Vec::new())?;
            self.ok(words)?;
        }
        child
            .stdin
            .take()
            .context("no input")?
            .write_all(input.as_bytes())?;
        let output = child.wait_with_output()?;
        Ok((
            output.status.success(),
            String::from_utf8([output.stdout, output.stderr].concat())?,
        ))
    }

    fn ok(&self, words: &str) -> Result<String> {
        let (has_succeeded, text) = self.run(words, "", None)?;
        ensure!(has_succeeded, "{words}: {text}");
        Ok(text)
    }

    fn says(&self, words: &str, part: &str) -> Result<()> {
        let text = self.ok(words)?;
        ensure!(text.contains(part), "{words}: {text}");
        Ok(())
    }

    fn refuses(&self, words: &str, part: &str) -> Result<()> {
        let (has_succeeded, text) = self.run(words, "", None)?;
        ensure!(!has_succeeded && text.contains(part), "{words}: {text}");
        Ok(())
    }

    /// Writes the keys `k/0000` to `k/1999` in the revisions 2 to 21, deletes them, and returns their listing.
    fn fill_and_delete(&self) -> Result<String> {
        for hundred in 0..20 {
            let puts: Vec<_> = (0..100)
                .map(|n| format!("put k/{hundred:02}{n:02} {n}\n"))
                .collect();
            ensure!(self.run("txn", &format!("\n{}\n\n", puts.concat()), None)?.0);
        }
        let listing = self.ok("get --prefix k/")?;
        self.says("del --prefix k/", "2000")?;
        Ok(listing)
    }
}

fn check(test: impl AsyncFnOnce(&Member) -> Result<()>) {
    block_on(async {
        let site = Site::new();
        let _process = site.spawn(&format!("{} --nodes=1", site.dev_line()))?;
        let endpoint = format!("{}:2379", site.address);
        test(&Member { endpoint }).await
    });
}

#[test]
fn changed_in_selects_only_the_keys_of_one_transaction() {
    check(async |member| {
        for key in ["a", "count", "index/ann", "users/7"] {
            member.ok(&format!("put {key} old"))?;
        }
        let revision_6 = "\ndel users/7\ndel index/ann\nput count new\nput log new\n\n\n";
        ensure!(member.run("txn", revision_6, None)?.0);
        member.ok("del a")?;
        member.ok("put orders/1 later")?;

        let undo = "undo --prefix= --yes --changed-in";
        member.refuses(&format!("{undo} 1 --to 5"), "revision 1 did not change any keys")?;
        member.refuses(&format!("{undo} 99 --to 5"), "revision 99 does not exist yet")?;
        member.ok(&format!("{undo} 6 --to 5"))?;
        let keys = member.ok("get --from-key a")?;
        ensure!(
            keys == "count\nold\nindex/ann\nold\norders/1\nlater\nusers/7\nold\n",
            "{keys}"
        );

        member.ok("compaction 6")?;
        member.refuses(&format!("{undo} 6 --to 8"), "revision 5 has been compacted")
    });
}

#[test]
fn an_undo_restores_reverts_and_deletes_after_consent() {
    check(async |member| {
        for words in [
            "put k/a 1",
            "put k/b 1",
            "put k/c 1",
            "del k/a",
            "put k/b 2",
            "put k/c 1",
            "put k/d 2",
            "put k0 2",
        ] {
            member.ok(words)?;
        }
        member.says(
            "undo --prefix k/ --to 4 --dry-run",
            "1 to restore, 1 to revert, 1 to delete, in one",
        )?;
        member.refuses("undo --prefix k/ --to 4", "pass --yes")?;
        member.says("undo --prefix k/ --to 4 -y", "Undo applied at revision 10.")?;
        member.says("get --prefix k", "k/a\n1\nk/b\n1\nk/c\n1\nk0\n2\n")?;
        member.says("undo --prefix k/ --to 4 -y", "Nothing to undo")?;
        member.says("undo k/b --to 9 -y", r#"revert  "k/b": "1" -> "2""#)?;
        member.refuses("undo k/b --to 99", "the current revision is 11")?;
        member.ok("compaction 7")?;
        member.refuses("undo k/b --to 4", "the oldest available revision is 7")
    });
}

#[test]
fn many_keys_are_one_transaction_unless_they_do_not_fit() {
    check(async |member| {
        let listing = member.fill_and_delete()?;
        member.says("undo --prefix k/ --to 21 -y", "Undo applied at revision 23.")?;
        member.says("get --prefix k/", &listing)?;
        member.says("undo --prefix= --to 22 -y", "2000 to delete")?;
        member.refuses(
            "undo --prefix k/ --to 21 -y --max-request-bytes 20000",
            "--in-parts",
        )?;
        member.says(
            "undo --prefix k/ --to 21 -y --max-txn-ops 30 --in-parts",
            "Undo applied at revision 26.",
        )?;
        member.says("get --prefix k/", &listing)
    });
}

#[test]
fn a_write_after_the_preview_is_kept_unless_forced() {
    check(async |member| {
        member.fill_and_delete()?;
        for (words, said, value) in [
            ("k/1999", "changed since the preview", "theirs"),
            ("--prefix k/", "changed since the preview", "theirs"),
            (
                "--prefix k/ --max-txn-ops 30 --in-parts",
                "1000 of 2000 changes were applied",
                "theirs",
            ),
            ("--prefix k/ --force", "Undo applied", "\n99\n"),
        ] {
            let (has_succeeded, text) =
                member.run(&format!("undo --to 21 {words}"), "y\n", Some("put k/1999 theirs"))?;
            ensure!(
                text.contains(said) && !text.contains("--force") && has_succeeded == (said == "Undo applied"),
                "{words}: {text}"
            );
            member.says("get k/1999", value)?;
        }
        Ok(())
    });
}

#[test]
fn a_deletion_after_the_preview_of_many_keys_is_kept() {
    check(async |member| {
        for value in ["old", "new"] {
            for part in 0..2 {
                let puts = String::from_iter((0..100).map(|n| format!("put k/{part}{n:02} {value}\n")));
                ensure!(member.run("txn", &format!("\n{puts}\n\n"), None)?.0);
            }
        }
        let (has_succeeded, text) = member.run("undo --prefix k/ --to 3", "y\n", Some("del k/150"))?;
        ensure!(
            !has_succeeded && text.contains("deleted after the preview"),
            "{text}"
        );
        ensure!(!member.ok("get --prefix k/")?.contains("old"));
        member.says("undo --prefix k/ --to 3 -y", "1 to restore, 199 to revert")
    });
}

#[test]
fn a_key_gets_its_lease_back_only_while_that_lives() {
    check(async |member| {
        let granted = member.ok("lease grant 600")?;
        let lease = granted.split(' ').nth(1).context("no id")?;
        member.ok(&format!("put lock me --lease {lease}"))?;
        member.ok("del lock")?;
        member.says("undo lock --to 2 -y", "1 to restore")?;
        member.ok(&format!("lease revoke {lease}"))?;
        member.says("undo lock --to 2 -y", "lease has expired or been revoked: 1")?;
        ensure!(member.ok("get lock")?.is_empty());
        member.ok("undo lock --to 2 -y --ended-leases detach")?;
        member.says("get lock", "me")
    });
}

#[test]
fn a_time_is_turned_into_a_revision_if_the_member_has_seen_it() {
    check(async |member| {
        // The cluster is younger than that.
        eventually("a first look", async || member.ok("undo k --to 5m --dry-run")).await?;
        member.ok("put k 1")?;
        member.says("undo k --to 5m --dry-run", "back to revision 1:")?;
        eventually("a sample", async || {
            member.says("undo k --to 1s --dry-run", "back to revision 2:")
        })
        .await
    });
}

/// Writes the namespace `shop` in the revisions 2 to 6, and deletes it as Kubernetes does, beside other changes.
fn delete_shop(member: &Member) -> Result<()> {
    let put = |path: &str, kind: &str, metadata: &str| {
        member.ok(&format!(
            r#"put /registry/{path} {{"kind":"{kind}","metadata":{{{metadata}}},"data":"hunter2"}}"#
        ))
    };
    put("namespaces/shop", "Namespace", r#""uid":"n""#)?;
    put("clusterrolebindings/admin", "ClusterRoleBinding", r#""uid":"b""#)?;
    put(
        "pods/shop/web",
        "Pod",
        r#""uid":"p","ownerReferences":[{"uid":"r"}]"#,
    )?;
    put("replicasets/shop/web", "ReplicaSet", r#""uid":"r""#)?;
    put("secrets/shop/db", "Secret", r#""uid":"s""#)?;
    put(
        "namespaces/shop",
        "Namespace",
        r#""uid":"n","deletionTimestamp":"now""#,
    )?;
    for path in [
        "pods/shop/",
        "replicasets/shop/",
        "secrets/shop/",
        "namespaces/shop",
        "clusterrolebindings/",
    ] {
        member.ok(&format!("del --prefix /registry/{path}"))?;
    }
    put("secrets/shop2/newer", "Secret", r#""uid":"t""#).map(drop)
}

#[test]
fn a_namespace_comes_back_alone_with_one_object_in_a_revision() {
    check(async |member| {
        delete_shop(member)?;
        member.refuses("undo -n shoop -y", "namespace \"shoop\" was not found")?;
        member.says("undo -n shop --to 7 --dry-run", "already deleting Namespace shop")?;
        member.says(
            "undo --prefix /registry/*/shop/ --to 6",
            "use --pattern to treat it as a wildcard",
        )?;
        let wide = member.ok("undo --prefix /registry/ --to 6 --dry-run")?;
        assert_says(
            wide,
            &[
                "spans multiple namespaces",
                "deliberately revoked: restore ClusterRoleBinding admin",
                "1 to delete",
            ],
        );
        member.says(
            "undo --prefix /registry/ --to 6 --dry-run --deleted-only --except /registry/cluster*",
            "4 to restore, 0 to revert, 0 to delete",
        )?;
        let text = member.ok("undo --pattern /registry/*/shop/ -y")?;
        for part in [
            "back to revision 6:",
            "restore Pod shop/web",
            "every five minutes",
            "Undo applied at revision 17.",
        ] {
            ensure!(text.contains(part) && !text.contains("hunter2"), "{text}");
        }
        // The owner and the Secret come first, in either order.
        for (path, revision) in [
            ("pods/shop/web", 16),
            ("namespaces/shop", 17),
            ("secrets/shop2/newer", 13),
        ] {
            member.says(
                &format!("get /registry/{path} -w json"),
                &format!(r#""mod_revision":{revision},"#),
            )?;
        }
        member.says("get --prefix /registry/ -w json", r#""count":5"#)?;
        member.refuses("undo -n shop -y", "namespace \"shop\" exists")?;
        member.ok("compaction 17")?;
        member.refuses("undo -n shop --to 6", "Kubernetes compacts")
    });
}

#[test]
fn an_object_that_is_written_after_the_preview_is_left_and_the_others_come_back() {
    check(async |member| {
        delete_shop(member)?;
        let meanwhile = Some("put /registry/secrets/shop/db theirs");
        let (has_succeeded, text) = member.run("undo -n shop", "y\n", meanwhile)?;
        ensure!(
            !has_succeeded && text.contains("skipped 1 Kubernetes object") && !text.contains("force"),
            "{text}"
        );
        member.says("get /registry/secrets/shop/db", "theirs")?;
        member.says("get /registry/namespaces/shop", "Namespace")
    });
}

#[test]
fn a_compaction_after_the_preview_does_not_stop_a_namespace() {
    check(async |member| {
        delete_shop(member)?;
        let (has_succeeded, text) = member.run("undo -n shop", "y\n", Some("compaction 13"))?;
        ensure!(has_succeeded, "{text}");
        member.says("get --prefix /registry/ -w json", r#""count":5"#)
    });
}
