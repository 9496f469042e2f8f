//! Tests of the lines that `setup` writes for system containers. The scripts tests/booted/machine* run them.

use std::fs;
use std::process::Command;

use hastmon_harness::command::{Output, run};
use hastmon_harness::programs::hastmonctl;
use hastmon_testing::apart::is_isolated;

/// Runs a script on empty file systems, and then `setup`. Returns its output, and the file that it has written.
fn setup(script: &str, arguments: &[&str]) -> (Output, String) {
    let empty = "for top in /var/lib /etc/systemd /srv; do mount -t ramfs none $top; done; mkdir /var/lib/machines";
    let prepared = run(Command::new("sh").args(["-ec", &format!("{empty}\n{script}")]));
    assert_eq!(prepared.code, 0, "{prepared:?}");
    let lab = tempfile::tempdir().unwrap();
    let file = lab.path().join("hastmon.conf");
    let hosts = ["--yes", "a=192.0.2.1", "b=192.0.2.2", "--witness", "w=192.0.2.3"];
    let output =
        run(Command::new(hastmonctl()).args(["setup", "-n", "a", "-c"]).arg(&file).args(hosts).args(arguments));
    (output, fs::read_to_string(file).unwrap_or_default())
}

fn resource_lines(file: &str) -> Vec<&str> {
    file.lines().filter_map(|line| line.strip_prefix('\t')).collect()
}

#[test]
fn root_settings_mounts_and_bridge_are_found() {
    if !is_isolated(&["--mount", "--net"]) {
        return;
    }
    let nspawn = r"mkdir /var/lib/machines/app /srv/files /srv/keys /etc/systemd/nspawn
        printf '[Files]\nBind=/srv/files:/data\nBindReadOnly=/srv/keys\n#Bind=/srv\n[Network]\nBridge=br0\n' >/etc/systemd/nspawn/app.nspawn";
    let (output, file) = setup(nspawn, &["--unit", "systemd-nspawn@app"]);
    let expected = [
        "directory /etc/systemd/nspawn/app.nspawn",
        "directory /srv/files owners=numbers databases=allow",
        "directory /var/lib/machines/app owners=numbers databases=allow exclude=\"/var/log/journal/*\"",
        "unit \"systemd-nspawn@app\"",
        "require link br0",
    ];
    assert_eq!(resource_lines(&file), expected, "{output:?}");
    assert!(!output.stdout.contains("belong to each host"), "{output:?}");

    let lxc = r"mkdir -p /var/lib/lxc/box/rootfs /srv/files /srv/more.d; cd /var/lib/lxc/box
        printf 'lxc.rootfs.path = dir:%s/rootfs\nlxc.net.0.link = lxcbr0\nlxc.include = /srv/more.d\n' $PWD >config
        printf 'lxc.mount.entry = /srv/files data none bind 0 0\nlxc.include = %s/config\n' $PWD >/srv/more.d/loop.conf";
    let (output, file) = setup(lxc, &["--unit", "lxc@box.service"]);
    let expected = [
        "directory /srv/files owners=numbers databases=allow",
        "directory /var/lib/lxc/box owners=numbers databases=allow exclude=\"/rootfs/var/log/journal/*\"",
        "unit \"lxc@box.service\"",
    ];
    assert_eq!(resource_lines(&file), expected, "{output:?}");
    assert!(output.stderr.contains("box is on no bridge of your network"), "{output:?}");
}

#[test]
fn setup_recommends_a_machine_for_units_and_does_not_have_them_stopped() {
    if !is_isolated(&["--mount", "--net"]) {
        return;
    }
    let (output, _) = setup("", &["--unit", "smbd"]);
    assert!(output.stderr.contains("best as a whole machine"), "{output:?}");
    assert!(output.stdout.contains("systemctl disable smbd\n"), "{output:?}");
}

#[test]
fn container_that_cannot_move_as_files_is_refused_with_the_cause() {
    if !is_isolated(&["--mount", "--net"]) {
        return;
    }
    let lxc = |line: &str| {
        format!("mkdir -p /var/lib/lxc/app/rootfs; mknod /srv/disk b 7 0; echo '{line}' >/var/lib/lxc/app/config")
    };
    for (script, unit, cause) in [
        (String::new(), "systemd-nspawn@app", "/var/lib/machines/app does not exist"),
        ("touch /var/lib/machines/app.raw".to_owned(), "systemd-nspawn@app", "app.raw is an image or a device"),
        (lxc("lxc.rootfs.path = lvm:/dev/vg/app"), "lxc@app", "lvm:/dev/vg/app is not a plain directory"),
        (lxc("lxc.rootfs.path = /srv/disk"), "lxc@app", "/srv/disk is an image or a device"),
        (lxc("lxc.mount.entry = /srv/disk data ext4 defaults 0 0"), "lxc@app", "it uses the disk /srv/disk"),
        (lxc("lxc.ephemeral = 1"), "lxc@app", "with lxc.ephemeral, its changes do not reach"),
    ] {
        let (output, file) = setup(&script, &["--unit", unit]);
        assert!(output.code != 0 && output.stderr.contains(cause) && file.is_empty(), "{output:?}");
        let own = output.stderr.split_whitespace().last().unwrap();
        let (output, file) = setup(&script, &["--unit", unit, "--local-path", own]);
        assert!(file.contains("\tunit ") && !file.contains("\tdirectory "), "{output:?}");
    }
}
