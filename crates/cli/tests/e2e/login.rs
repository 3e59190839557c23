//! Our own commands where authentication is on.

use crate::harness::run;
use crate::support::{TIMING, assert_refused, on_cluster, patient_command};

#[test]
fn members_loads_and_backups_say_who_asks() {
    on_cluster(1, TIMING, async |cluster| {
        let endpoint = cluster.endpoint(0).to_string();
        let quorate = |line: &str, variables: &[(&str, &str)]| {
            let mut command = patient_command(line);
            run(command
                .env("ETCDCTL_ENDPOINTS", &endpoint)
                .envs(variables.iter().copied()))
        };
        for line in ["user add root:pw", "user grant-role root root", "auth enable"] {
            quorate(&format!("ctl {line}"), &[])?;
        }
        let directory = tempfile::tempdir()?;
        let save = format!("snapshot save {}", directory.path().join("backup.db").display());
        for line in ["member list", "bench put --total 10", &save] {
            assert_refused(quorate(line, &[]), &["user name is empty"]);
            let wrong = quorate(&format!("{line} --user root:guess"), &[]);
            assert_refused(wrong, &["invalid user ID or password"]);
            quorate(&format!("{line} --user root:pw"), &[])?;
            quorate(line, &[("ETCDCTL_USER", "root:pw")])?;
            quorate(line, &[("ETCDCTL_USER", "root"), ("ETCDCTL_PASSWORD", "pw")])?;
        }
        Ok(())
    });
}
