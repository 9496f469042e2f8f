//! Shows the progress of long work in one line: a bar on a terminal, and otherwise a short text.

use hastmon_core::replication::{CopyDetail, CopyState};
use hastmon_core::time::roughly;
use hastmon_core::wire::detail::StatusDetail;
use hastmon_replica::{Progress, Unit, human_bytes};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressFinish, ProgressStyle};
use serde::{Deserialize, Serialize};

/// Work whose amount is known.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Work {
    /// What happens where. It has no numbers.
    pub(crate) step: String,
    pub(crate) amount: Amount,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Amount {
    Done(Progress),
    /// A lag. The total is the largest lag so far.
    Left(u64, Unit),
}

impl Work {
    /// The work on the first copy of a resource that is filled, or that catches up.
    pub(crate) fn of(resource: &str, detail: &StatusDetail) -> Option<Self> {
        let data = detail.replication.as_ref()?;
        let of_copy = |copy: &CopyDetail| {
            let is_behind = copy.state == Some(CopyState::Streaming) && !copy.is_in_sync;
            let (what, amount) = match (copy.progress, copy.lag, copy.lag_transactions) {
                (Some(progress), ..) if progress.unit == Unit::Files => {
                    ("copying the files to", Amount::Done(progress))
                }
                (Some(progress), ..) if copy.has_files => ("copying a large file to", Amount::Done(progress)),
                (Some(progress), ..) => ("copying the data to", Amount::Done(progress)),
                (None, _, Some(left @ 1..)) if is_behind => ("catching up on", Amount::Left(left, Unit::Transactions)),
                (None, Some(left @ 1..), _) if is_behind => ("catching up on", Amount::Left(left, Unit::Bytes)),
                _ => return None,
            };
            Some(Self { step: format!("{resource}: {what} {}", copy.node), amount })
        };
        data.copies.iter().chain(&data.files).find_map(of_copy)
    }
}

/// The display of one step. Dropping it clears the bar.
pub(super) struct Meter {
    pub(super) step: String,
    bar: ProgressBar,
}

impl Meter {
    /// Draws a bar if standard error is a terminal.
    pub(super) fn new(work: &Work) -> Self {
        let bar = ProgressBar::hidden().with_finish(ProgressFinish::AndClear).with_prefix(work.step.clone());
        // The amount of the first look was done at an unknown rate.
        let done = if let Amount::Done(progress) = work.amount { progress.done } else { 0 };
        bar.set_position(done);
        bar.reset_eta();
        bar.set_draw_target(ProgressDrawTarget::stderr());
        Self { step: work.step.clone(), bar }
    }

    pub(super) fn is_drawn(&self) -> bool {
        !self.bar.is_hidden()
    }

    /// Redraws the bar, and returns the same as a line.
    pub(super) fn update(&self, amount: Amount) -> String {
        let Progress { done, total, unit } = match amount {
            Amount::Done(progress) => progress,
            Amount::Left(left, unit) => {
                let total = self.bar.length().unwrap_or_default().max(left);
                Progress { done: total - left, total, unit }
            }
        };
        let template = if total == 0 { "  {prefix}: {wide_msg}" } else { "  {prefix} [{wide_bar}] {msg}" };
        if let Ok(style) = ProgressStyle::with_template(template) {
            self.bar.set_style(style.progress_chars("=> "));
        }
        self.bar.set_length(total.max(done));
        self.bar.set_position(done);
        let text = self.describe(Progress { done, total, unit });
        self.bar.set_message(text.clone());
        format!("{}: {text}", self.step)
    }

    fn describe(&self, Progress { done, total, unit }: Progress) -> String {
        let amount = |number: u64| match unit {
            Unit::Bytes => human_bytes(number),
            Unit::Files => format!("{number} files"),
            Unit::Transactions => format!("{number} transactions"),
        };
        let mut text = match unit {
            _ if total == 0 => amount(done),
            Unit::Bytes => format!("{} of {}", amount(done), amount(total)),
            Unit::Files | Unit::Transactions => format!("{done} of {}", amount(total)),
        };
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the cast saturates")]
        if let rate @ 1.. = self.bar.per_sec() as u64 {
            text += &format!(", {}/s", amount(rate));
            if total > done {
                text += &format!(", {} left", roughly(self.bar.eta()));
            }
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_has_the_amount_and_a_lag_counts_down_from_its_largest() {
        let first = |amount| Meter::new(&Work { step: "db: step".into(), amount });
        let files = Amount::Done(Progress { done: 3, total: 10, unit: Unit::Files });
        assert_eq!(first(files).update(files), "db: step: 3 of 10 files");
        let meter = first(Amount::Left(50, Unit::Transactions));
        meter.update(Amount::Left(50, Unit::Transactions));
        crate::sleep(std::time::Duration::from_millis(20));
        let line = meter.update(Amount::Left(20, Unit::Transactions));
        assert!(line.starts_with("db: step: 30 of 50 transactions, ") && line.ends_with(" left"), "{line}");
    }
}
