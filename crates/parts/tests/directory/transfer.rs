//! Content that is not sent, and the report about a transfer that takes long.

use crate::moments::written;
use crate::pair::{A, Pair, is_isolated, sh};

#[test]
fn content_is_not_sent_again_whatever_has_changed_in_its_metadata() {
    if !is_isolated() {
        return;
    }
    sh("mkdir -p a/d; for name in $(seq 100); do head -c 60k /dev/urandom >a/d/$name; done");
    let mut pair = Pair::running();
    let scripts = [
        "cp -al a snapshot",
        "chmod -R g+w a/d",
        "rm -r snapshot",
        "touch -a a/d/*",
        "for name in a/d/*; do touch -d yesterday $name; done",
        "chmod -R o+w b/d",
        "cp -al a/d a/inner",
    ];
    for (number, script) in (1..).zip(scripts) {
        let before = written();
        sh(script);
        pair.evidence[A].files.full_pass = Some(number);
        pair.wait(|[a, _]| a.files.as_ref().unwrap().full_pass == Some(number));
        pair.converge();
        assert!(written() - before < 2 << 20, "{script}: {}", written() - before);
    }
}
