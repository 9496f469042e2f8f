//! Prints the result table: the median and range of each figure for each build, and the ratios to the first build.

/// The results of one figure for one build.
#[derive(Clone, Debug, Default)]
pub(crate) struct Column {
    pub(crate) values: Vec<f64>,
    /// The number of runs that failed and gave no value.
    pub(crate) failed: usize,
}

impl Column {
    fn median(&self) -> Option<f64> {
        let (below, above) =
            (self.values.get((self.values.len().max(1) - 1) / 2)?, self.values.get(self.values.len() / 2)?);
        Some(f64::midpoint(*below, *above))
    }

    fn text(&self) -> String {
        match self.failed {
            0 => self.summary(),
            failed => format!("{}, {failed} failed", self.summary()),
        }
    }

    fn summary(&self) -> String {
        let (Some(median), Some(least), Some(most)) = (self.median(), self.values.first(), self.values.last()) else {
            return "-".to_owned();
        };
        if short(*least) == short(*most) {
            return short(median);
        }
        format!("{} ({}–{})", short(median), short(*least), short(*most))
    }
}

/// Formats a count as it is, and any other value with about three significant digits.
fn short(value: f64) -> String {
    let digits = match value.abs() {
        whole if whole.fract() == 0.0 => 0,
        large if large >= 100.0 => 0,
        large if large >= 10.0 => 1,
        large if large >= 1.0 => 2,
        _ => 3,
    };
    format!("{value:.digits$}")
}

const NAME: usize = 58;
const CELL: usize = 24;
const RATIO: usize = 10;

/// A Markdown table whose header has been printed.
pub(crate) struct Table {
    has_ratios: bool,
}

impl Table {
    /// Prints the header with these columns. With `has_ratios`, the others are compared with the first.
    pub(crate) fn begin(names: &[&str], has_ratios: bool) -> Table {
        let (first, others) = names.split_first().expect("something to measure");
        let compared = if has_ratios { others } else { &[] };
        let heads = names.iter().map(|name| format!(" {name:<CELL$} |"));
        let ratios = compared.iter().map(|name| format!(" {:>RATIO$} |", format!("{name} / {first}")));
        let head: String = heads.chain(ratios).collect();
        println!("| {:<NAME$} | Unit |   Goal |{head}", "Measurement");
        let lines = names.iter().map(|_| format!("{:-<1$}|", "", CELL + 2));
        let ratios = compared.iter().map(|name| format!("{:->1$}|", ":", RATIO.max(name.len() + first.len() + 3) + 2));
        println!("|{:-<1$}|------|-------:|{2}", "", NAME + 2, lines.chain(ratios).collect::<String>());
        Table { has_ratios }
    }

    /// Prints one row, with a column for each build.
    pub(crate) fn line(&self, name: &str, unit: &str, goal: Option<f64>, mut columns: Vec<Column>) {
        columns.iter_mut().for_each(|column| column.values.sort_by(f64::total_cmp));
        let failed: usize = columns.iter().map(|column| column.failed).sum();
        let cells = columns.iter().map(|column| format!(" {:<CELL$} |", column.text()));
        let base = columns.first().and_then(Column::median);
        let ratio = |column: &Column| match (column.median(), base) {
            (Some(median), Some(base)) if base > 0.0 => format!("{:.2}", median / base),
            _ => "-".to_owned(),
        };
        let compared = if self.has_ratios { columns.get(1..).unwrap_or_default() } else { &[] };
        let ratios = compared.iter().map(|column| format!(" {:>RATIO$} |", ratio(column)));
        let goal = goal.map_or_else(String::new, |goal| goal.to_string());
        println!("| {name:<NAME$} | {unit:<4} | {goal:>6} |{}", cells.chain(ratios).collect::<String>());
        if failed > 0 {
            eprintln!("  {failed} runs of \"{name}\" have failed");
        }
    }
}
