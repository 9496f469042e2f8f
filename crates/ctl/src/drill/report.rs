//! The result of a drill: its legs, the duration of each step and summary statistics, as text and as JSON. Does no I/O.

use std::fmt::Write as _;
use std::time::Duration;

use serde_json::{Value, json};

use super::routes::RouteTests;

/// The schema version of `drill --json`, described in hastmonctl(8). It is incremented when a field is removed or
/// changes its meaning.
const SCHEMA: u32 = 1;
/// The steps of a completed leg, in order.
const STEPS: [&str; 4] = ["stop", "release", "win", "start"];
/// The maximum number of rows in a histogram, so that two fit on a screen.
const MAX_LINES: u128 = 10;
/// The width of the longest bar, in columns.
const MAX_BAR: usize = 40;
/// The minimum bucket width, in microseconds. Times are shown to the millisecond.
const MIN_WIDTH_US: u128 = 1000;

/// The direction of a leg, which is one half of a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    /// From the node where the drill runs to the other one.
    There,
    /// From the other node back to the node where the drill runs.
    Back,
}

impl Direction {
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::There => "there",
            Self::Back => "back",
        }
    }
}

/// One switchover of a drill.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Leg {
    /// The round number, from 1.
    pub(crate) round: u32,
    pub(crate) direction: Direction,
    /// The target node, if known.
    pub(crate) node: Option<String>,
    pub(crate) steps: Vec<(String, Duration)>,
    pub(crate) outcome: Result<(), String>,
}

impl Leg {
    /// Whether the resource came back without a switchover by this drill.
    fn came_by_itself(&self) -> bool {
        self.outcome.is_ok() && self.steps.is_empty()
    }

    fn total(&self) -> Duration {
        self.steps.iter().fold(Duration::ZERO, |sum, (_, took)| sum.saturating_add(*took))
    }

    /// The downtime: from when the resource had stopped until it ran again.
    pub(crate) fn interruption(&self) -> Option<Duration> {
        let rest = self.steps.iter().skip(1);
        (self.outcome.is_ok() && !self.steps.is_empty())
            .then(|| rest.fold(Duration::ZERO, |sum, (_, took)| sum.saturating_add(*took)))
    }

    /// The text printed when the leg has finished.
    pub(crate) fn text(&self) -> String {
        let to = self.node.as_ref().map_or_else(String::new, |node| format!(" (to {node})"));
        let mut text = format!("round {}, {}{to}: ", self.round, self.direction.as_str());
        text += &match (&self.outcome, self.interruption()) {
            (Ok(()), None) => "the resource moved by itself; not measured".to_string(),
            (Ok(()), Some(interruption)) => {
                format!("{}, interrupted for {}", format_secs(self.total()), format_secs(interruption))
            }
            (Err(_), _) => "FAILED".to_string(),
        };
        text.push('\n');
        for (step, took) in &self.steps {
            // Writing to a string cannot fail.
            let _ = writeln!(text, "  {step}: {}", format_secs(*took));
        }
        text
    }

    fn json(&self) -> Value {
        let is_whole = self.outcome.is_ok() && self.steps.len() == STEPS.len();
        let names = STEPS.iter().map(|name| is_whole.then_some(*name)).chain(std::iter::repeat(None));
        let step = |((text, took), name): (&(String, Duration), Option<&str>)| json!({ "name": name, "text": text, "seconds": took.as_secs_f64() });
        json!({
            "round": self.round,
            "way": self.direction.as_str(),
            "node": self.node,
            "ok": self.outcome.is_ok(),
            "error": self.outcome.as_ref().err(),
            "measured": !self.came_by_itself(),
            "seconds": self.total().as_secs_f64(),
            "interruption_seconds": self.interruption().as_ref().map(Duration::as_secs_f64),
            "steps": self.steps.iter().zip(names).map(step).collect::<Vec<_>>(),
        })
    }
}

/// How a drill has ended.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub(crate) enum DrillOutcome {
    /// All rounds were completed.
    #[default]
    Done,
    /// The drill was not started, for this reason.
    Refused(String),
    /// The drill was interrupted between two legs.
    Interrupted,
    /// A leg failed, for this reason.
    Failed(String),
    /// The resource started on the other node but did not stay up. Holds the message.
    DoesNotStay(String),
    /// All rounds were completed, but the other node has not become ready again, for this reason.
    NoFailover(String),
}

/// The complete result of a drill.
#[derive(Debug, Default)]
pub(crate) struct DrillReport {
    pub(crate) resource: String,
    /// The number of rounds requested.
    pub(crate) rounds: u32,
    /// The node where the drill runs.
    pub(crate) from: Option<String>,
    /// The node to which the resource went.
    pub(crate) to: Option<String>,
    pub(crate) legs: Vec<Leg>,
    pub(crate) end: DrillOutcome,
    /// The node that runs the resource at the end, if known.
    pub(crate) runs_on: Option<String>,
    pub(crate) routes: RouteTests,
    /// The checks that read the application's content.
    pub(crate) content_checks: Vec<String>,
    /// The warnings about anything that a move leaves behind, or that was not compared.
    pub(crate) left_behind: Vec<String>,
    /// The lines that say what a drill that has passed has covered.
    pub(crate) coverage: String,
}

impl DrillReport {
    fn interruptions(&self, direction: Direction) -> Vec<Duration> {
        let legs = self.legs.iter().filter(|leg| leg.direction == direction);
        let mut found: Vec<Duration> = legs.filter_map(Leg::interruption).collect();
        found.sort_unstable();
        found
    }

    /// The number of fully completed rounds.
    pub(crate) fn completed(&self) -> usize {
        let has_stayed = !matches!(self.end, DrillOutcome::DoesNotStay(_));
        self.legs.iter().filter(|leg| has_stayed && leg.direction == Direction::Back && leg.outcome.is_ok()).count()
    }

    /// Whether the resource runs on its original node.
    fn is_home(&self) -> bool {
        self.runs_on.is_some() && self.runs_on == self.from
    }

    /// A sentence that says where the resource runs and what to do next.
    pub(crate) fn state(&self) -> String {
        let (name, from) = (&self.resource, self.from.as_deref().unwrap_or("this node"));
        match &self.runs_on {
            Some(node) if self.is_home() => format!("{name} runs on {node}, where it was."),
            Some(node) => format!("{name} runs on {node}. To bring it back, here: hastmonctl switchover {name} {from}"),
            None => format!("{name} is not known to run anywhere. For the reason: hastmonctl explain {name}"),
        }
    }

    /// The downtime statistics: a line for each direction, then a histogram of each on a common scale.
    pub(crate) fn summary(&self) -> String {
        let all = [Direction::There, Direction::Back].map(|direction| (direction, self.interruptions(direction)));
        let mut text = String::new();
        for (direction, values) in &all {
            if let Some(Stats { min, median, max }) = stats(values) {
                if text.is_empty() {
                    text += "\nInterruption, from stopped to running again:\n";
                }
                let (min, median, max) = (format_secs(min), format_secs(median), format_secs(max));
                // Writing to a string cannot fail.
                let _ = writeln!(text, "  {:<5}  least {min}, median {median}, most {max}", direction.as_str());
            }
        }
        if all.iter().all(|(_, values)| values.len() < 2) {
            return text;
        }
        let both: Vec<Duration> = all.iter().flat_map(|(_, values)| values.iter().copied()).collect();
        let scale = Scale::of(&both);
        for (direction, values) in &all {
            let _ = write!(text, "\n  {}\n{}", direction.as_str(), scale.histogram(values));
        }
        text
    }

    /// The report as JSON.
    pub(crate) fn json(&self) -> String {
        let (outcome, error) = match &self.end {
            DrillOutcome::Done => ("done", None),
            DrillOutcome::Refused(why) => ("refused", Some(why)),
            DrillOutcome::Interrupted => ("interrupted", None),
            DrillOutcome::Failed(why) | DrillOutcome::DoesNotStay(why) | DrillOutcome::NoFailover(why) => {
                ("failed", Some(why))
            }
        };
        let of = |direction| {
            let values = self.interruptions(direction);
            stats(&values).map(|Stats { min, median, max }| {
                json!({
                    "count": values.len(),
                    "least_seconds": min.as_secs_f64(),
                    "median_seconds": median.as_secs_f64(),
                    "most_seconds": max.as_secs_f64(),
                })
            })
        };
        let mut value = json!({
            "schema": SCHEMA,
            "resource": self.resource,
            "from": self.from,
            "to": self.to,
            "rounds": self.rounds,
            "completed": self.completed(),
            "outcome": outcome,
            "error": error,
            "runs_on": self.runs_on,
            "content_checks": self.content_checks,
            "left_behind": self.left_behind,
            "legs": self.legs.iter().map(Leg::json).collect::<Vec<_>>(),
            "interruption": { "there": of(Direction::There), "back": of(Direction::Back) },
        });
        if let Some(fields) = value.as_object_mut() {
            fields.extend(self.routes.json().map(|tests| ("routes".to_owned(), tests)));
        }
        format!("{value:#}\n")
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stats {
    min: Duration,
    median: Duration,
    max: Duration,
}

/// The minimum, median and maximum of sorted values. With an even count, the median is the mean of the middle two.
fn stats(sorted: &[Duration]) -> Option<Stats> {
    let (min, max) = (*sorted.first()?, *sorted.last()?);
    let upper = *sorted.get(sorted.len() / 2)?;
    let lower = *sorted.get((sorted.len() - 1) / 2)?;
    Some(Stats { min, median: lower.saturating_add(upper) / 2, max })
}

/// Formats a duration as seconds, to the millisecond.
pub(crate) fn format_secs(span: Duration) -> String {
    format!("{:.3} s", span.as_secs_f64())
}

/// The buckets of a histogram, all of the same round width.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Scale {
    first_us: u128,
    width_us: u128,
    lines: u128,
}

impl Scale {
    fn of(values: &[Duration]) -> Self {
        let us = |value: Option<&Duration>| value.map_or(0, Duration::as_micros);
        let (least, most) = (us(values.iter().min()), us(values.iter().max()));
        let mut width_us = MIN_WIDTH_US;
        // 1, 2, 5, 10, 20, 50 ms and so on.
        for factor in [2, 5, 10].into_iter().cycle().zip(0_u32..).map(|(factor, at)| factor * 10_u128.pow(at / 3)) {
            if most / width_us - least / width_us < MAX_LINES {
                break;
            }
            width_us = MIN_WIDTH_US * factor;
        }
        let first = least / width_us;
        Self { first_us: first * width_us, width_us, lines: most / width_us - first + 1 }
    }

    fn histogram(&self, values: &[Duration]) -> String {
        let counts: Vec<usize> = (0..self.lines).map(|line| self.count(values, line)).collect();
        let most = counts.iter().copied().max().unwrap_or_default();
        let mut text = String::new();
        for (line, count) in (0..self.lines).zip(counts) {
            let from = self.first_us + line * self.width_us;
            let bar = if most > MAX_BAR { (count * MAX_BAR).div_ceil(most) } else { count };
            let (from, to) = (whole_ms(from), whole_ms(from + self.width_us));
            text += format!("  {from} - {to} s  {count:>3}  {}", "#".repeat(bar)).trim_end();
            text.push('\n');
        }
        text
    }

    fn count(&self, values: &[Duration], line: u128) -> usize {
        let from = self.first_us + line * self.width_us;
        values.iter().filter(|value| (from..from + self.width_us).contains(&value.as_micros())).count()
    }
}

/// Formats microseconds as seconds with three decimals.
fn whole_ms(us: u128) -> String {
    format!("{}.{:03}", us / 1_000_000, us / 1000 % 1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn leg(round: u32, direction: Direction, start_ms: u64) -> Leg {
        let steps =
            [("stopped here", 100), ("lease given back for b", 3), ("b holds the lease", 7), ("runs", start_ms)];
        let steps = steps.map(|(step, took)| (step.to_string(), ms(took)));
        let node = if direction == Direction::There { "b" } else { "a" };
        Leg { round, direction, node: Some(node.to_string()), steps: steps.into(), outcome: Ok(()) }
    }

    fn report(legs: Vec<Leg>, end: DrillOutcome, runs_on: Option<&str>) -> DrillReport {
        let node = |name: &str| Some(name.to_string());
        let runs_on = runs_on.map(ToString::to_string);
        DrillReport {
            resource: "web".to_string(),
            rounds: 2,
            from: node("a"),
            to: node("b"),
            legs,
            end,
            runs_on,
            ..DrillReport::default()
        }
    }

    #[test]
    fn interruption_lasts_from_stopped_to_running() {
        let leg = leg(1, Direction::There, 190);
        assert_eq!((leg.total(), leg.interruption()), (ms(300), Some(ms(200))));
        let expected = "round 1, there (to b): 0.300 s, interrupted for 0.200 s\n  stopped here: 0.100 s\n  \
                        lease given back for b: 0.003 s\n  b holds the lease: 0.007 s\n  runs: 0.190 s\n";
        assert_eq!(leg.text(), expected);
        let failed = Leg { outcome: Err("b could not start it".to_string()), ..leg };
        assert_eq!(failed.interruption(), None, "it was longer, and is no figure of a switchover");
        assert!(failed.text().starts_with("round 1, there (to b): FAILED\n  stopped here"));
    }

    #[test]
    fn automatic_return_is_not_measured() {
        let leg = Leg { steps: Vec::new(), ..leg(1, Direction::Back, 0) };
        assert_eq!(leg.interruption(), None);
        assert_eq!(leg.text(), "round 1, back (to a): the resource moved by itself; not measured\n");
        let report = report(vec![leg], DrillOutcome::Done, Some("a"));
        assert_eq!((report.completed(), report.summary()), (1, String::new()));
    }

    #[test]
    fn median_of_even_count_is_mean_of_middle_values() {
        assert_eq!(stats(&[]), None);
        assert_eq!(stats(&[ms(3)]), Some(Stats { min: ms(3), median: ms(3), max: ms(3) }));
        assert_eq!(stats(&[1, 2, 9].map(ms)), Some(Stats { min: ms(1), median: ms(2), max: ms(9) }));
        assert_eq!(stats(&[1, 2, 4, 9].map(ms)), Some(Stats { min: ms(1), median: ms(3), max: ms(9) }));
    }

    #[test]
    fn scale_has_few_buckets_of_round_width() {
        let scale = |values: &[u64]| {
            let Scale { first_us, width_us, lines } = Scale::of(&values.iter().copied().map(ms).collect::<Vec<_>>());
            (first_us / 1000, width_us / 1000, lines)
        };
        assert_eq!(scale(&[210]), (210, 1, 1));
        assert_eq!(scale(&[210, 219]), (210, 1, 10));
        assert_eq!(scale(&[210, 220]), (210, 2, 6));
        assert_eq!(scale(&[13, 187]), (0, 20, 10));
        assert_eq!(scale(&[1, 60_000]), (0, 10_000, 7));
        assert_eq!(scale(&[0, 3_600_000]), (0, 500_000, 8));
    }

    #[test]
    fn both_directions_are_shown_separately_on_one_scale() {
        let there = [180, 190, 200].map(|start| leg(1, Direction::There, start));
        let back = [190, 230].map(|start| leg(1, Direction::Back, start));
        let report = report(there.into_iter().chain(back).collect(), DrillOutcome::Done, Some("a"));
        let expected = "
Interruption, from stopped to running again:
  there  least 0.190 s, median 0.200 s, most 0.210 s
  back   least 0.200 s, median 0.220 s, most 0.240 s

  there
  0.190 - 0.200 s    1  #
  0.200 - 0.210 s    1  #
  0.210 - 0.220 s    1  #
  0.220 - 0.230 s    0
  0.230 - 0.240 s    0
  0.240 - 0.250 s    0

  back
  0.190 - 0.200 s    0
  0.200 - 0.210 s    1  #
  0.210 - 0.220 s    0
  0.220 - 0.230 s    0
  0.230 - 0.240 s    0
  0.240 - 0.250 s    1  #
";
        assert_eq!(report.summary(), expected);
    }

    #[test]
    fn long_bars_are_scaled_and_small_ones_stay_visible() {
        let values: Vec<Duration> = std::iter::repeat_n(ms(5), 1000).chain([ms(6)]).collect();
        let text = Scale::of(&values).histogram(&values);
        let expected = format!("  0.005 - 0.006 s  1000  {}\n  0.006 - 0.007 s    1  #\n", "#".repeat(40));
        assert_eq!(text, expected);
    }

    #[test]
    fn final_state_names_the_node_and_next_step() {
        let state = |runs_on| report(Vec::new(), DrillOutcome::Done, runs_on).state();
        assert_eq!(state(Some("a")), "web runs on a, where it was.");
        assert_eq!(state(Some("b")), "web runs on b. To bring it back, here: hastmonctl switchover web a");
        assert!(state(None).contains("hastmonctl explain web"));
    }

    #[test]
    fn json_has_step_names_and_stats_per_direction() {
        let failed = Leg {
            outcome: Err("no".to_string()),
            steps: leg(2, Direction::There, 1).steps,
            ..leg(2, Direction::There, 1)
        };
        let legs = vec![leg(1, Direction::There, 190), leg(1, Direction::Back, 190), failed];
        let text = report(legs, DrillOutcome::Failed("no".to_string()), Some("a")).json();
        let value: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(
            (&value["schema"], &value["completed"], &value["outcome"]),
            (&json!(1), &json!(1), &json!("failed"))
        );
        assert_eq!(
            value["interruption"]["there"],
            json!({ "count": 1, "least_seconds": 0.2, "median_seconds": 0.2, "most_seconds": 0.2 })
        );
        let names: Vec<&Value> =
            value["legs"][0]["steps"].as_array().unwrap().iter().map(|step| &step["name"]).collect();
        assert_eq!(names, ["stop", "release", "win", "start"]);
        assert_eq!((&value["legs"][2]["ok"], &value["legs"][2]["steps"][0]["name"]), (&json!(false), &Value::Null));
    }
}
