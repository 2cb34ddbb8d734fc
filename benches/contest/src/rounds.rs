//! Repeated measurements: the order of the participants, and the summary of their figures.

use std::fmt;

#[derive(clap::Args)]
pub struct Repeats {
    /// The number of measurements behind each median.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    pub rounds: u16,
}

/// Returns the indexes of the participants. Each turn starts with the next one, so that none always runs first.
pub fn rotation(participants: usize, turn: usize) -> impl Iterator<Item = usize> {
    (0..participants).map(move |place| (turn + place) % participants)
}

/// One figure in all rounds. It prints as `median (lowest–highest)`, with the precision of the format.
pub struct Spread {
    pub median: f64,
    lowest: f64,
    highest: f64,
}

impl FromIterator<f64> for Spread {
    fn from_iter<I: IntoIterator<Item = f64>>(figures: I) -> Self {
        let mut figures: Vec<_> = figures.into_iter().collect();
        figures.sort_by(f64::total_cmp);

        let last = figures.len().checked_sub(1).expect("there is a round");
        let median = figures[last / 2].midpoint(figures[last.div_ceil(2)]);
        Self { median, lowest: figures[0], highest: figures[last] }
    }
}

impl fmt::Display for Spread {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { median, lowest, highest } = self;
        let digits = formatter.precision().unwrap_or(2);
        write!(formatter, "{median:.digits$} ({lowest:.digits$}–{highest:.digits$})")
    }
}
