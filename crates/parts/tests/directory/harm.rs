//! What copying must not do to files and hosts.

use crate::pair::{B, Pair, is_isolated, sh};

#[test]
fn special_files_keep_their_attributes_and_a_standby_keeps_free_inodes() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a b; mount -t tmpfs -o nr_inodes=200 none b; cd a
        ln -s nowhere link; setfattr -hn trusted.label -v cert link; mkfifo fifo; setfacl -m u:4711:w fifo");
    let mut pair = Pair::running();
    assert_eq!(sh("getfattr -hn trusted.label --only-values b/link"), "cert");
    assert!(sh("getfacl -n b/fifo").contains("user:4711:-w-"));
    sh("cd a; touch $(seq 200)");
    pair.says(B, "is full");
    assert_ne!(sh("stat -fc %d b"), "0");
}
