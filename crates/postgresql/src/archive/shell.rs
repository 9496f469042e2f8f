//! Runs `archive_command` and `restore_command` as the server would.

use std::path::Path;
use std::time::Duration;

use hastmon_config::shell::single_quoted;
use hastmon_sys::program::{RunOutput, run};

use crate::instance::Instance;

/// A script that runs `command` with its own three arguments in place of `%f`, `%p` and `%r`.
pub(super) fn script(command: &str) -> String {
    let fill = |piece: &str| piece.replace("%f", r#"'"$1"'"#).replace("%p", r#"'"$2"'"#).replace("%r", r#"'"$3"'"#);
    format!("exec /bin/sh -c {}\n", single_quoted(command).split("%%").map(fill).collect::<Vec<_>>().join("%"))
}

/// A `restore_command` for an `archive_command` in the form of PostgreSQL's manual, `test ! -f FILE && ...`.
pub(super) fn fetch_guarded(archive_command: &str) -> Option<String> {
    let (guard, _) = archive_command.split_once("&&")?;
    let (_, file) = guard.split_once("! -f ").or_else(|| guard.split_once("! -e "))?;
    // This also copies a file that is not compressed.
    Some(format!("gzip -dcf {} >%p", file.trim_end_matches([' ', ']'])))
}

/// Runs a [`script`] in the data directory. timeout(1) also ends its children, even if hastmon has exited by then.
pub(super) fn call(instance: &Instance, script: &str, args: &[&str], within: Duration) -> Result<RunOutput, String> {
    let mut command = instance.account.command(Path::new("timeout"));
    command.args(["-s", "KILL", &within.as_secs().to_string(), "/bin/sh", "-c", &format!("umask 077; {script}"), "sh"]);
    let output = run(command.args(args).current_dir(&instance.data), Some(within * 2));
    let output = output.map_err(|error| format!("cannot run timeout(1): {error}"))?;
    let has_exited = output.status.is_some_and(|status| status.code().is_some());
    if has_exited { Ok(output) } else { Err(format!("it did not finish within {within:?}")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_are_replaced_inside_any_quotes() {
        let script = script(r#"echo %f '%p $1' "%r" %%f %%%f 5% # comment"#);
        let output = run(std::process::Command::new("sh").args(["-c", &script, "sh", "F", "P", "R"]), None).unwrap();
        assert_eq!(output.output, "F P $1 R %f %F 5%\n");
    }
}
