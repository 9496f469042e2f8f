//! Writes for which the watch on a file's directory gives no notification.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::process::{Child, Command, Stdio};

use crate::exists;
use crate::pair::{A, B, Pair, is_isolated, sh};

/// Runs unnotified.py on `a/store`.
struct Writer(Child);

impl Writer {
    fn start(how: &str) -> Self {
        let mut command = Command::new("python3");
        command.args(["-c", include_str!("unnotified.py"), how, "a/store"]);
        Self(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap())
    }

    fn write(&mut self, byte: &str) {
        writeln!(self.0.stdin.as_mut().unwrap(), "{byte}").unwrap();
        self.0.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        drop(self.0.stdin.take());
        let _ = self.0.wait();
    }
}

/// The first byte of the standby's store, in the first moment that has a file which is created now.
#[track_caller]
fn byte_in_next_moment(pair: &mut Pair, name: &str) -> String {
    sh(&format!("touch a/{name}"));
    pair.wait(|[a, b]| exists(&format!("b/{name}")) && a.position == b.position);
    sh("head -c 1 b/store")
}

fn assert_writes_belong_to_the_next_moment(how: &str) {
    sh("mkdir a; echo 8s >max_lag; head -c 1M /dev/zero >a/store");
    let mut pair = Pair::running();
    // A file gets a new version when such a writer is found. Nothing else changes, so the position shows when that is.
    let (before, mut writer) = (pair.reports[B].position, Writer::start(how));
    pair.wait(|[a, b]| a.position > before && a.position == b.position);
    for byte in ["1", "2", "3"] {
        writer.write(byte);
        assert_eq!(byte_in_next_moment(&mut pair, byte), byte);
        sh("echo notified >>a/store");
        pair.converge();
    }
}

#[test]
fn mapped_writes_belong_to_the_next_moment() {
    if is_isolated() {
        assert_writes_belong_to_the_next_moment("mapped");
    }
}

#[test]
fn asynchronous_writes_belong_to_the_next_moment() {
    if is_isolated() {
        assert_writes_belong_to_the_next_moment("asynchronous");
    }
}

#[test]
fn writes_through_a_briefly_writable_mapping_arrive_without_a_scan() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a; echo 4s >max_lag; head -c 1M /dev/zero >a/store");
    let (mut pair, mut writer) = (Pair::running(), Writer::start("protected"));
    // After a notified write, a file is no longer polled. One wait has time for four scans, and not for six.
    let mut number = 0;
    writer.write("0");
    pair.wait(|_| {
        if sh("cmp -s a/store b/store || echo differs").is_empty() {
            if fs::metadata("a/store").unwrap().len() == (1 << 20) + number {
                sh("echo >>a/store");
            } else {
                number += 1;
                writer.write(&number.to_string());
            }
        }
        number == 6
    });
}

#[test]
fn write_through_a_name_outside_the_tree_belongs_to_the_next_moment() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a; echo 0 >a/store; ln a/store outside");
    let mut pair = Pair::running();
    sh("echo 1 >outside");
    assert_eq!(byte_in_next_moment(&mut pair, "first"), "1");
    sh("echo 2 >another; ln -f another a/store");
    pair.converge();
    sh("echo 3 >another");
    assert_eq!(byte_in_next_moment(&mut pair, "second"), "3");
}

#[test]
fn write_through_a_short_lived_link_belongs_to_the_next_moment() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a; echo 0 >a/store");
    let mut pair = Pair::running();
    for (byte, link) in [("1", "outside"), ("2", "a/inside"), ("3", "outside")] {
        sh(&format!("ln a/store {link}; echo {byte} >{link}; rm {link}"));
        assert_eq!(byte_in_next_moment(&mut pair, byte), byte);
    }
}

#[test]
fn writes_after_the_first_name_was_removed_arrive_without_a_scan() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a");
    let mut pair = Pair::running();
    let deliver = |name: u32| {
        let file = File::create("a/temporary").unwrap();
        fs::hard_link("a/temporary", format!("a/{name}")).and_then(|()| fs::remove_file("a/temporary")).unwrap();
        Some(file)
    };
    // Each file is written after it has arrived empty. One wait has time for four scans, and not for six.
    let (mut name, mut open) = (0, deliver(0));
    pair.wait(|_| {
        match fs::read(format!("b/{name}")).as_deref() {
            Ok(b"") => open.take().iter().for_each(|file| file.write_all_at(b"text", 0).unwrap()),
            Ok(_) => (name, open) = (name + 1, deliver(name + 1)),
            Err(_) => {}
        }
        name == 6
    });
}

#[test]
fn mapped_file_whose_writes_leave_no_trace_is_named_and_copied() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a; mount -t tmpfs none a; head -c 1M /dev/zero >a/store; echo 8s >max_lag");
    let (mut pair, mut writer) = (Pair::running(), Writer::start("mapped"));
    pair.says(A, "a/store is written through a memory mapping on tmpfs");
    for byte in ["1", "2"] {
        writer.write(byte);
        pair.wait(|_| sh("head -c 1 b/store") == byte);
    }
    drop(writer);
    pair.wait(|reports| reports[A].warnings.is_empty() && reports[B].warnings.is_empty());
}
