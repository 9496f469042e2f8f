//! Trees that hold the root of a system container.

use crate::pair::{A, B, Pair, differences, is_isolated, sh};

#[test]
fn links_and_unsent_logs_of_a_system_cause_no_warning_but_its_data_does() {
    if !is_isolated() {
        return;
    }
    sh("mkdir -p big a/rootfs; cd a/rootfs; mkdir -p etc tmp var/log var/cache/bind var/lib/systemd
        ln -s ../usr/lib/os-release etc/os-release; ln -s /mnt/big data; echo 1 >var/log/syslog");
    let mut pair = Pair::running();
    let logs = "cd a/rootfs; echo 2 >>var/log/syslog; echo 3 >var/lib/systemd/random-seed; mkdir tmp/new";
    pair.converge();
    assert!(pair.reports[A].warnings.is_empty(), "{:?}", pair.reports[A].warnings);
    pair.fail_over(A, logs, "echo 4 >>b/rootfs/var/log/syslog");
    assert_eq!(differences(), "");
    assert_eq!(sh("cat a.state/trees/app/deleted/*/rootfs/var/log/syslog"), "1\n2");
    assert_eq!(sh("find a.state -path '*/set-aside/*'"), "");
    pair.fail_over(B, "echo zone >b/rootfs/var/cache/bind/zone", "true");
    pair.says(B, "were set aside (1 file,");
}
