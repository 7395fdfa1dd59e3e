//! Comparisons in alternating rounds, which treat all alike on a machine whose speed drifts.

use std::path::{Path, PathBuf};

use anyhow::Context as _;

pub const OWN: &str = "LedgerMQ";
pub const BASELINE: &str = "Baseline";

/// This binary and that of `--baseline`, with their names.
pub fn binaries(baseline: Option<&Path>) -> anyhow::Result<Vec<(&'static str, PathBuf)>> {
    let this = std::env::current_exe().context("cannot determine the path of the ledgermq executable")?;
    let mut binaries = vec![(OWN, this)];
    if let Some(path) = baseline {
        let path =
            path.canonicalize().with_context(|| format!("cannot find --baseline {}", path.display()))?;
        std::process::Command::new(&path)
            .arg("--version")
            .output()
            .with_context(|| format!("cannot run --baseline {}", path.display()))?;
        binaries.push((BASELINE, path));
    }
    Ok(binaries)
}

/// The turns with their rounds, from 1. Every second round has the reverse order.
pub fn alternating<T>(contenders: &[T], rounds: u32) -> impl Iterator<Item = (u32, &T)> {
    let count = contenders.len();
    (1..=rounds).flat_map(move |round| {
        (0..count).map(move |at| (round, &contenders[if round % 2 == 1 { at } else { count - 1 - at }]))
    })
}

/// The median and the range of the ratios in the rounds that both completed.
pub fn ratio(own: &[(u32, f64)], other: &[(u32, f64)]) -> String {
    let of_round = |(round, own): &(u32, f64)| Some(own / other.iter().find(|(other, _)| other == round)?.1);
    let ratios: Vec<f64> = own.iter().filter_map(of_round).collect();
    let middle = figure(median(ratios.iter().copied()), 2);
    if ratios.len() < 2 {
        return middle;
    }
    let [low, high] = [f64::min, f64::max].map(|pick| figure(ratios.iter().copied().fold(f64::NAN, pick), 2));
    format!("{middle} ({low} to {high})")
}

/// Not a number if there are no values.
pub fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).map_or(f64::NAN, |upper| upper.midpoint(values[(values.len() - 1) / 2]))
}

pub fn figure(value: f64, decimals: usize) -> String {
    if value.is_finite() { format!("{value:.decimals$}") } else { "–".to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_second_round_has_the_reverse_order() {
        let turns: Vec<String> =
            alternating(&['a', 'b'], 3).map(|(round, name)| format!("{round}{name}")).collect();
        assert_eq!(turns, ["1a", "1b", "2b", "2a", "3a", "3b"]);
    }

    #[test]
    fn a_ratio_pairs_the_turns_of_one_round_and_skips_a_round_that_failed() {
        let own = [(1, 20.0), (2, 10.0), (3, 60.0)];
        assert_eq!(ratio(&own, &[(1, 10.0), (3, 20.0)]), "2.50 (2.00 to 3.00)");
        assert_eq!(ratio(&own, &[]), "–");
    }
}
