//! What a measurement is given, and what it gives.

use std::time::Duration;

/// How many resources many are, and how long they are watched.
pub(crate) struct Many {
    pub(crate) resources: usize,
    pub(crate) watch: Duration,
}

/// One line of the table.
pub(crate) struct Figure {
    /// `{N}` stands for the number of resources.
    pub(crate) name: &'static str,
    pub(crate) unit: &'static str,
    /// What is to be reached.
    pub(crate) goal: Option<f64>,
}

/// What one laboratory gives: a value for each of its figures, or no number.
pub(crate) struct Measurement {
    pub(crate) figures: &'static [Figure],
    pub(crate) measure: fn(&Many) -> Vec<f64>,
    /// The same of keepalived, as far as it has such a thing.
    pub(crate) keepalived: Option<fn(&Many) -> Vec<f64>>,
}

impl Measurement {
    /// Of many resources one run says as much as several of one.
    pub(crate) fn is_of_many(&self) -> bool {
        self.figures.iter().any(|figure| figure.name.contains("{N}"))
    }
}
