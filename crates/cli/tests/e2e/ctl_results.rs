//! `quorate ctl` fails instead of losing input or reporting a result that it has not seen.

use crate::harness::run;
use crate::support::{Site, assert_refused, assert_says, ctl, endpoints, on_cluster, quorate, until};
use anyhow::ensure;
use std::fs::{self, File};

#[test]
fn unreachable_lease_is_not_reported_as_expired() {
    let address = Site::new().address;
    let line = format!("ctl lease keep-alive 7 --command-timeout 100ms --endpoints {address}:2379");
    assert_refused(run(&mut quorate(&line)), &["no endpoint renewed"]);
}

#[test]
fn password_prompt_stays_out_of_the_output_and_an_empty_password_is_refused() {
    on_cluster(1, "", async |cluster| {
        let (site, endpoint) = (Site::new(), endpoints(cluster, [0]));
        let answer = |words: &str, input: &str| {
            fs::write(site.path("input"), input)?;
            let mut command = quorate(&format!("ctl {endpoint} {words}"));
            command.stdin(File::open(site.path("input"))?).output()
        };
        ctl(cluster, 0, &["put", "k", "v"])?;
        ctl(cluster, 0, &["user", "add", "ann:secret"])?;
        ensure!(answer("--user ann get k --print-value-only", "secret\n")?.stdout == b"v\n");
        ensure!(
            !answer("user passwd ann --interactive=false", "\n")?
                .status
                .success()
        );
        Ok(())
    });
}

#[test]
fn watch_command_receives_the_revision_of_its_event() {
    on_cluster(1, "", async |cluster| {
        let site = Site::new();
        for key in ["k", "other"] {
            ctl(cluster, 0, &["put", key, "v"])?;
        }
        let _watch = site.spawn(&format!("ctl {} watch k --rev 1 -- env", endpoints(cluster, [0])))?;
        until("the event", async || {
            Ok(site.log()?.contains("ETCD_WATCH_REVISION"))
        })
        .await?;
        assert_says(site.log()?, &["ETCD_WATCH_REVISION=2\n"]);
        Ok(())
    });
}

#[test]
fn mirror_neither_loops_nor_keeps_deleted_keys() {
    on_cluster(1, "", async |cluster| {
        for key in ["from/kept", "to/kept", "to/stale"] {
            ctl(cluster, 0, &["put", key, key])?;
        }
        let mirror = format!(
            "ctl {} make-mirror {} --prefix from/",
            endpoints(cluster, [0]),
            cluster.endpoint(0)
        );
        assert_refused(run(&mut quorate(&mirror)), &["the destination is the source"]);
        let mirror = format!("{mirror} --dest-prefix to/");
        assert_refused(run(&mut quorate(&mirror)), &["to/stale", "--extra-keys"]);

        let site = Site::new();
        let _mirror = site.spawn(&format!("{mirror} --extra-keys delete"))?;
        until("an exact copy", async || {
            Ok(ctl(cluster, 0, &["get", "--prefix", "to/"])?.trim() == "to/kept\nfrom/kept")
        })
        .await
    });
}

#[test]
fn member_name_cannot_change_the_printed_settings() {
    on_cluster(1, "", async |cluster| {
        let add = |name| {
            ctl(
                cluster,
                0,
                &[
                    "member",
                    "add",
                    name,
                    "--learner",
                    "--peer-urls=http://127.0.0.1:1",
                ],
            )
        };
        assert_refused(add("x,y"), &["must not contain commas"]);
        assert_says(add("x$(id)")?, &[r#"ETCD_NAME="x\$(id)""#]);
        Ok(())
    });
}
