//! The text that follows the options in each command's help.

pub(super) const OVERVIEW: &str = "\
Example, for etcd members on the machines A, B and C:

  1. Start a new Quorate cluster on its own ports, as a read-only replica. With
     TLS, give each member the server certificate and the client CA of the etcd
     member on its machine.
       quorate start ... --replicate-from https://A:2379,https://B:2379

  2. On one machine at a time, start a proxy for etcd's client addresses. Then
     restart etcd with --listen-client-urls https://127.0.0.1:2389, and leave
     its --advertise-client-urls unchanged.
       quorate migrate proxy --listen A:2379,127.0.0.1:2379 \\
         --etcd https://127.0.0.1:2389 --endpoints https://A:2479 \\
         --data-dir /var/lib/quorate-proxy

  3. Move the clients to Quorate. Their writes are then replicated to etcd.
       quorate migrate check --endpoints https://A:2479
       quorate migrate cutover --endpoints https://A:2479

  4. Either return to etcd, or end the migration.
       quorate migrate rollback --endpoints https://A:2479
       quorate migrate finish --keep quorate --endpoints https://A:2479

  5. After finishing with Quorate, on one machine at a time: stop etcd and the
     proxy, and restart Quorate on port 2379 without --replicate-from.

On systemd machines, `quorate-migrate-host` does steps 1 and 2 with `evaluate`
and `prepare`. Its `finish` ends the migration and writes a cluster file, with
which `keep-quorate cluster.conf` does step 5. `keep-etcd` cancels.

--endpoints names Quorate's own client URLs. The TLS and login options are used
for both clusters. If authentication is enabled, they need the root role.

Exit codes:
  0  success, or the requested state was already reached
  1  the command failed, or the request was declined or aborted
  2  the command line is invalid
  3  the preflight check found errors, and nothing was changed
  4  the outcome is unknown; run the command again
  5  the change is committed, but a proxy has not confirmed it";

pub(super) const PROXY: &str = "\
Example:
  quorate migrate proxy --listen 10.0.0.1:2379,127.0.0.1:2379 \\
    --etcd https://127.0.0.1:2389 --endpoints https://10.0.0.1:2479 \\
    --cacert ca.pem --data-dir /var/lib/quorate-proxy

Run one proxy next to each etcd member, as a service. It takes over the
addresses once etcd is restarted with --listen-client-urls set to the --etcd
URL. See `quorate migrate --help` for the whole procedure.";

pub(super) const CHECK: &str = "\
Examples:
  quorate migrate check --endpoints https://10.0.0.1:2479 --cacert ca.pem
  quorate migrate check --endpoints 10.0.0.1:2479 --abandon etcd-3 -w json

The exit code is 0 if there are at most warnings, 3 if there are errors, and 1
if the check could not run.";

pub(super) const CUTOVER: &str = "\
Examples:
  quorate migrate cutover --endpoints https://10.0.0.1:2479 --cacert ca.pem
  quorate migrate cutover --endpoints 10.0.0.1:2479 --abandon etcd-3 --yes

See `quorate migrate --help` for the whole procedure and the exit codes.";

pub(super) const ROLLBACK: &str = "\
Examples:
  quorate migrate rollback --endpoints https://10.0.0.1:2479 --cacert ca.pem
  quorate migrate rollback --force --data-dir /var/lib/quorate-proxy

See `quorate migrate --help` for the whole procedure and the exit codes.";

pub(super) const FINISH: &str = "\
Examples:
  quorate migrate finish --keep quorate --endpoints https://10.0.0.1:2479
  quorate migrate finish --keep quorate --discard-writes etcd --yes

Always pass --keep in a script. Without it, finishing after a rollback keeps
etcd. If the other cluster is unreachable, the command warns that it could not
be checked, and continues.

See `quorate migrate --help` for the whole procedure and the exit codes.";

pub(super) const ETCD_SETTINGS: &str = "\
Example:
  quorate migrate etcd-settings quorate \"$(pidof etcd)\"";
