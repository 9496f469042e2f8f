//! Measures the memory, delay and request rate of the status page. CONTRIBUTING.md has the command.

use std::process::Command;
use std::time::Duration;

use super::browser::Browser;
use super::{address, config_with_http, switch_over, three_nodes, wait_reply};
use hastmon_harness::command::run;
use hastmon_harness::process::processor_time;
use hastmon_harness::time::{now_ns, pause, seconds};

/// The private and the total resident memory of a process.
fn memory(pid: i32) -> String {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let lines = status.lines().filter(|line| line.starts_with("RssAnon") || line.starts_with("VmRSS"));
    lines.flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ")
}

#[test]
#[ignore = "a benchmark"]
fn memory_page_delay_and_request_rate() {
    let lab = three_nodes().loopback();
    lab.run_standard();
    let daemon = lab.pid("a");
    println!("figure: without http: {}", memory(daemon));
    lab.write_config(&config_with_http(&lab));
    lab.ctl("a", &["reload"]);
    wait_reply(&lab, "a", "/primary/res", 200, "");
    println!("figure: with http: {}", memory(daemon));

    let Some(mut browser) = Browser::new() else { return };
    browser.open(&format!("http://{}/", address(&lab, "a")));
    browser.wait_text(".resource", "Runs on a");
    let measure = |(round, to): (u64, &str)| {
        // Vary the moment within the page's update interval.
        pause(Duration::from_millis(500 + 25 * round));
        let before = now_ns();
        switch_over(&lab, "res", to);
        browser.wait_text(".resource", &format!("Runs on {to}"));
        seconds(now_ns() - lab.wait_after(before, to, "up res"))
    };
    let mut delays: Vec<f64> = (0..).zip(["b", "a"].repeat(5)).map(measure).collect();
    delays.sort_by(f64::total_cmp);
    println!("figure: seconds from the start of the service until the page shows it: {delays:.2?}");
    println!("figure: with an open page: {}", memory(daemon));
    drop(browser);

    for header in ["Connection: keep-alive", "Connection: close"] {
        let (url, before) = (format!("http://{}/primary/res", address(&lab, "a")), processor_time(daemon));
        let report = run(Command::new("wrk").args(["-t1", "-c16", "-d5s", "-H", header, &url])).stdout;
        let rate = report.lines().find(|line| line.starts_with("Requests/sec")).unwrap();
        println!("figure: {header}: {rate}, with {:?} of processor time in 5 s", processor_time(daemon) - before);
        assert!(!report.contains("Non-2xx"), "{report}");
    }
    let late = lab.log_text("a").matches("woke up").count();
    println!("figure: late wake-ups: {late}; lateness in status: {:?}", lab.res("a").field("lateness"));
}
