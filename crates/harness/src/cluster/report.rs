//! The checks, the line of each round, and the summary of a run.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// A reason for a bad round. Each has a sabotage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    RowLost,
    KeyLost,
    TwoAddresses,
    TwoPostgresql,
    TwoRedis,
    CommandHangs,
    PausedServiceStops,
    NoRecovery,
    Unreadable,
    ClientsHeld,
    NoService,
    NoFailover,
    FileLost,
    FileNotKept,
    UploadDamaged,
    SqliteDamaged,
    RepositoryDamaged,
    WriterDisturbed,
    StandbyLacksData,
    CopiesDiffer,
    SqliteNotCopied,
    WrongCronHost,
    NeedlessStop,
    NoAllClear,
    TwoJobs,
    TwoContainers,
    OldVersion,
    NotOneInstance,
    UncleanExit,
    WrongReload,
    ProcessLeak,
    DescriptorLeak,
    MemoryLeak,
    FileLeak,
}

const KINDS: [&str; 4] = ["lost", "two", "human", "false-ok"];

impl Check {
    fn kind(self) -> &'static str {
        match self {
            Self::RowLost | Self::KeyLost => "lost",
            Self::FileLost | Self::FileNotKept | Self::UploadDamaged | Self::SqliteDamaged => "lost",
            Self::RepositoryDamaged | Self::OldVersion => "lost",
            Self::TwoAddresses | Self::TwoPostgresql | Self::TwoRedis | Self::WrongCronHost => "two",
            Self::TwoJobs | Self::TwoContainers => "two",
            Self::CommandHangs | Self::PausedServiceStops | Self::NoRecovery | Self::Unreadable | Self::ClientsHeld => {
                "human"
            }
            Self::WriterDisturbed | Self::NeedlessStop | Self::NoAllClear => "human",
            Self::UncleanExit | Self::WrongReload => "human",
            Self::ProcessLeak | Self::DescriptorLeak | Self::MemoryLeak | Self::FileLeak => "human",
            Self::NotOneInstance | Self::CopiesDiffer => "false-ok",
            Self::NoService | Self::NoFailover | Self::StandbyLacksData | Self::SqliteNotCopied => "false-ok",
        }
    }
}

pub type Finding = (Check, String);

/// The result of one round.
#[derive(Default)]
pub struct Report {
    /// The seed, the round, the command and the faults.
    pub title: String,
    pub notes: Vec<String>,
    /// Amounts of work, which the summary adds up.
    pub counts: Vec<(&'static str, usize)>,
    pub findings: Vec<Finding>,
    /// `None` if the command is meant to cause one.
    pub outage: Option<Duration>,
    pub has_survived_power_loss: bool,
    pub has_torn_log: bool,
    pub stall: Duration,
}

impl Report {
    pub fn is_bad(&self) -> bool {
        !self.findings.is_empty()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        write!(out, "{}: ", self.title)?;
        self.outage.iter().try_for_each(|outage| write!(out, "outage {}, ", seconds(*outage)))?;
        self.notes.iter().try_for_each(|note| write!(out, "{note}, "))?;
        self.counts.iter().try_for_each(|(what, count)| write!(out, "{count} {what}, "))?;
        write!(out, "{}stall {:.2} s", if self.has_torn_log { "torn log, " } else { "" }, self.stall.as_secs_f64())?;
        self.findings.iter().try_for_each(|(check, why)| write!(out, "\n    BAD {} ({check:?}): {why}", check.kind()))
    }
}

pub fn seconds(span: Duration) -> String {
    format!("{:.1} s", span.as_secs_f64())
}

pub fn summary(reports: &[Report]) -> String {
    let count = |wanted: &dyn Fn(&Report) -> bool| reports.iter().filter(|report| wanted(report)).count();
    let of_kind = |kind| count(&|report| report.findings.iter().any(|(check, _)| check.kind() == kind));
    let kinds = KINDS.map(|kind| format!("{kind} {}", of_kind(kind))).join(", ");
    let mut outages: Vec<_> =
        reports.iter().filter(|report| !report.is_bad()).filter_map(|report| report.outage).collect();
    outages.sort();
    let percentile = |percent: usize| {
        let at = (outages.len() * percent / 100).min(outages.len().saturating_sub(1));
        outages.get(at).map_or("none".to_owned(), |outage| seconds(*outage))
    };
    let mut totals = BTreeMap::new();
    for (what, count) in reports.iter().flat_map(|report| &report.counts) {
        *totals.entry(what).or_insert(0) += count;
    }
    let totals = totals.iter().map(|(what, total)| format!("{total} {what}; ")).collect::<Vec<_>>().concat();
    format!(
        "{} of {} rounds bad: {kinds}; {totals}{} OKs survived a power loss; {} rounds tore the log of Redis; \
         longest outage per good round: median {}, p95 {}, max {}; longest stall {}",
        count(&Report::is_bad),
        reports.len(),
        count(&|report| report.has_survived_power_loss),
        count(&|report| report.has_torn_log),
        percentile(50),
        percentile(95),
        percentile(100),
        seconds(reports.iter().map(|report| report.stall).max().unwrap_or_default()),
    )
}
