//! The trace of a run, for diagnosing a failure. It costs nothing while disabled; a failed run is repeated with tracing
//! enabled.

use std::fmt::Write;

use crate::event_queue::Time;

/// The number of lines printed from the end of a trace, which is the relevant part of a long run.
const MAX_SHOWN_LINES: usize = 3000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd)]
pub(crate) enum TraceLevel {
    /// Nothing is recorded.
    Off,
    /// Records decisions, hooks and faults.
    Normal,
    /// Also records every message and timer.
    Verbose,
}

#[derive(Debug)]
pub(crate) struct Trace {
    level: TraceLevel,
    lines: Vec<String>,
}

impl Trace {
    pub(crate) const fn new(level: TraceLevel) -> Self {
        Self { level, lines: Vec::new() }
    }

    pub(crate) fn is_off(&self) -> bool {
        self.level == TraceLevel::Off
    }

    pub(crate) fn log(&mut self, now: Time, who: &str, message: impl FnOnce() -> String) {
        if self.level >= TraceLevel::Normal {
            self.lines.push(format!("{:>11.6} {who:<14} {}", now.as_secs_f64(), message()));
        }
    }

    pub(crate) fn log_verbose(&mut self, now: Time, who: &str, message: impl FnOnce() -> String) {
        if self.level == TraceLevel::Verbose {
            self.log(now, who, || format!(". {}", message()));
        }
    }

    pub(crate) fn lines(&self) -> &[String] {
        &self.lines
    }

    pub(crate) fn show(&self) -> String {
        let mut text = String::new();
        let left_out = self.lines.len().saturating_sub(MAX_SHOWN_LINES);
        if left_out > 0 {
            let _ = writeln!(text, "({left_out} lines before these are left out)");
        }
        for line in &self.lines[left_out..] {
            let _ = writeln!(text, "{line}");
        }
        text
    }
}
