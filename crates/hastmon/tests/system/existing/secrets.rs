//! Tests of `secret_file`.

use super::{configure, content, put, scripts};
use hastmon_harness::plan::Plan;

const SECRET: &str = "of the laboratory alone";

#[test]
fn secret_from_a_file_or_credential_equals_the_inline_one() {
    let lab = Plan::new(&["a", "b", "w"]).loopback();
    configure(&lab, &format!("secret \"{SECRET}\""), "res", &scripts(&lab));
    lab.start("w");
    put(&lab, "a/secret", 0o600, &format!("\u{feff}{SECRET}\r\n"));
    put(&lab, "secret", 0o600, "the credential comes first");
    configure(&lab, "secret_file secret", "res", &scripts(&lab));
    lab.start_under("a", &["env", &format!("CREDENTIALS_DIRECTORY={}", lab.node_dir("a").display())]);
    lab.wait_runs("a");
    put(&lab, "a/secret", 0o600, "");
    let refused = lab.ctl("a", &["reload"]);
    assert!(refused.code == 78 && refused.stderr.contains("secret is empty"), "{refused:?}");
    assert_eq!(lab.running("a"), 1);
}

#[test]
fn secret_stays_out_of_messages_and_rewritten_files() {
    let lab = Plan::new(&["a"]).loopback();
    let path = put(&lab, "secret", 0o644, SECRET);
    configure(&lab, &format!("secret_file {path}"), "res", &scripts(&lab));
    assert!(lab.ctl("a", &["check"]).stdout.contains("this file holds the secret and is readable by all users"));
    lab.ctl("a", &["dump", "--short", "-o", lab.dir().join("short").to_str().unwrap()]);
    let short = content(&lab, "short");
    assert!(short.contains(&format!("secret_file {path}\n")) && !short.contains(SECRET), "{short}");
    put(&lab, "secret", 0o600, &format!("{SECRET}\nmore"));
    let refused = lab.ctl("a", &["check"]).stderr;
    assert!(refused.contains("is not a single line") && !refused.contains(SECRET), "{refused}");
}
