//! A headless Chromium, controlled through the pipe of its DevTools protocol.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, geteuid, kill_process_group};
use serde_json::{Value, json};

use hastmon_harness::time::{WAIT_TIMEOUT, wait_for};

/// If this variable names a directory, the tests save screenshots there.
const SCREENSHOTS_VAR: &str = "HASTMON_SCREENSHOTS";
const SKIP_VAR: &str = "HASTMON_SKIP_BROWSER";
const FLAGS: &str = "--headless --disable-gpu --disable-quic --no-first-run --disable-background-networking \
    --disable-component-update --disable-sync --no-proxy-server --hide-scrollbars --remote-debugging-pipe";

pub(super) struct Browser {
    process: Child,
    pipe: BufReader<UnixStream>,
    session: Option<Value>,
    _profile: tempfile::TempDir,
}

impl Browser {
    /// Returns `None` if the tests that need a browser are skipped.
    pub(super) fn new() -> Option<Browser> {
        if std::env::var_os(SKIP_VAR).is_some() {
            hastmon_testing::skip(&format!("the status page, because {SKIP_VAR} is set"));
            return None;
        }
        let profile = tempfile::tempdir().unwrap();
        let (ours, theirs) = UnixStream::pair().unwrap();
        ours.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        let process = Command::new("sh")
            .args(["-c", "exec chromium \"$@\" 3<&0 4>&0 </dev/null >/dev/null 2>&1", "sh"])
            .args(FLAGS.split(' '))
            .arg("--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.*")
            .args(geteuid().is_root().then_some("--no-sandbox"))
            .args([&format!("--user-data-dir={}", profile.path().display()), "about:blank"])
            .envs(["HOME", "TMPDIR"].map(|name| (name, profile.path())))
            .stdin(OwnedFd::from(theirs))
            .process_group(0)
            .spawn()
            .unwrap();
        let mut browser = Browser { process, pipe: BufReader::new(ours), session: None, _profile: profile };
        let target = browser.call("Target.createTarget", json!({ "url": "about:blank" }));
        let attach = json!({ "targetId": target["targetId"], "flatten": true });
        browser.session = Some(browser.call("Target.attachToTarget", attach)["sessionId"].take());
        browser.call("Runtime.enable", json!({}));
        browser.call("Log.enable", json!({}));
        Some(browser)
    }

    /// Calls a method of the protocol. Panics if the page has thrown an exception or violated its security policy.
    fn call(&mut self, method: &str, params: Value) -> Value {
        let mut request = json!({ "id": 1, "method": method, "params": params });
        self.session.iter().for_each(|session| request["sessionId"] = session.clone());
        let _ = self.pipe.get_mut().write_all(format!("{request}\0").as_bytes());
        loop {
            let mut message = Vec::new();
            let _ = self.pipe.read_until(0, &mut message);
            assert_eq!(message.pop(), Some(0), "chromium does not answer {method} (Debian: apt-get install chromium)");
            let mut message: Value = serde_json::from_slice(&message).unwrap();
            let is_violation = message["params"]["entry"]["source"] == "security";
            assert!(message["method"] != "Runtime.exceptionThrown" && !is_violation, "{message}");
            if message["id"] == 1 {
                return message["result"].take();
            }
        }
    }

    pub(super) fn open(&mut self, url: &str) {
        self.call("Page.navigate", json!({ "url": url }));
    }

    pub(super) fn evaluate(&mut self, script: &str) -> Value {
        let params = json!({ "expression": script, "returnByValue": true, "awaitPromise": true });
        self.call("Runtime.evaluate", params)["result"]["value"].take()
    }

    pub(super) fn count(&mut self, selector: &str) -> Value {
        self.evaluate(&format!("document.querySelectorAll({selector:?}).length"))
    }

    /// Waits until the first element that matches shows this text. Line breaks count as spaces.
    #[track_caller]
    pub(super) fn wait_text(&mut self, selector: &str, text: &str) {
        let script = format!("document.querySelector({selector:?})?.innerText.replace(/\\s+/g, ' ')");
        let mut last = Value::Null;
        wait_for(&format!("{selector} shows {text:?}"), || {
            let shown = self.evaluate(&script);
            if std::mem::replace(&mut last, shown.clone()) != shown {
                println!("{selector}: {shown}");
            }
            shown.as_str().is_some_and(|shown| shown.contains(text))
        });
    }

    /// Focuses an element and types on the keyboard. `\r` is the Enter key.
    pub(super) fn type_in(&mut self, selector: &str, keys: &str) {
        self.evaluate(&format!("document.querySelector({selector:?}).focus()"));
        for key in keys.chars() {
            self.call("Input.dispatchKeyEvent", json!({ "type": "keyDown", "text": key }));
        }
    }

    /// Checks that the page fits a window of this width, and saves a screenshot if they are wanted.
    pub(super) fn check_layout(&mut self, name: &str, width: u32, scheme: &str) {
        let size = |height| json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        let media = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
        self.call("Emulation.setEmulatedMedia", media);
        self.call("Emulation.setDeviceMetricsOverride", size(json!(800)));
        assert_eq!(self.evaluate("document.documentElement.scrollWidth <= innerWidth"), true, "{name} is too wide");
        let Some(directory) = std::env::var_os(SCREENSHOTS_VAR) else { return };
        let height = self.evaluate("document.body.offsetHeight");
        self.call("Emulation.setDeviceMetricsOverride", size(height));
        let picture = self.call("Page.captureScreenshot", json!({}));
        let file = std::fs::File::create(Path::new(&directory).join(format!("{name}.png"))).unwrap();
        let mut decoder = Command::new("base64").arg("-d").stdin(Stdio::piped()).stdout(file).spawn().unwrap();
        decoder.stdin.take().unwrap().write_all(picture["data"].as_str().unwrap().as_bytes()).unwrap();
        assert!(decoder.wait().unwrap().success());
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = kill_process_group(Pid::from_child(&self.process), Signal::KILL);
        let _ = self.process.wait();
    }
}
