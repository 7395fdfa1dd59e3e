//! Latency against load as SVG: a panel for each percentile, with the same logarithmic axes.
//!
//! The chart has a background of its own, so it is readable on any page.

use std::fmt::{self, Write as _};

const PERCENTILES: [&str; 3] = ["p50", "p99", "p99.9"];
const WIDTH: f64 = 900.0;
const LEFT: f64 = 70.0;
const TOP: f64 = 68.0;
const PANEL_WIDTH: f64 = 258.0;
const PANEL_HEIGHT: f64 = 280.0;
const PANEL_GAP: f64 = 20.0;
/// Between the edge of a panel and the lowest or highest rate.
const INSET: f64 = 16.0;
const LEGEND_TOP: f64 = TOP + PANEL_HEIGHT + 72.0;
const LEGEND_ROW: f64 = 22.0;
/// They contrast with both backgrounds.
const COLOURS: [&str; 8] =
    ["#1f7fd6", "#00a078", "#9467e0", "#e0600b", "#bf9000", "#d6569c", "#808890", "#22a8c0"];
const STYLE: &str = "text{font:13px sans-serif;fill:#1f2328}.title{font-weight:bold;font-size:15px}\
    .page{fill:#fff}.grid{stroke:#d8dee4;fill:none}@media(prefers-color-scheme:dark){\
    text{fill:#e6edf3}.page{fill:#0d1117}.grid{stroke:#363c44}}";
const TITLE: &str = "Latency from send to receive against load, messages of 1 KiB";

pub struct Curve<'a> {
    pub name: &'a str,
    /// Has a solid line.
    pub is_own: bool,
    /// Messages per second, and the percentiles in milliseconds.
    pub points: Vec<(u32, [f64; 3])>,
}

/// `rates` ascend.
pub fn draw(curves: &[Curve<'_>], rates: &[u32]) -> Result<String, fmt::Error> {
    let exponents = || curves.iter().flat_map(|curve| &curve.points).flat_map(|(_, ms)| ms.map(f64::log10));
    let low = exponents().reduce(f64::min).unwrap_or(0.0).floor().max(-3.0);
    let high = exponents().fold(low + 1.0, f64::max).ceil();
    let y = |exponent: f64| TOP + PANEL_HEIGHT * (high - exponent.max(low)) / (high - low);
    let [first, last] = [rates.first(), rates.last()].map(|rate| f64::from(*rate.unwrap_or(&1)));
    let share = |rate: u32| if last > first { (f64::from(rate) / first).log(last / first) } else { 0.5 };
    let bottom = TOP + PANEL_HEIGHT;
    let height = LEGEND_TOP + LEGEND_ROW * curves.len().div_ceil(2) as f64;

    let mut svg = String::new();
    let size = format!(r#"width="{WIDTH}" height="{height}""#);
    writeln!(
        svg,
        r#"<svg xmlns="http://www.w3.org/2000/svg" {size} viewBox="0 0 {WIDTH} {height}" role="img">"#
    )?;
    writeln!(svg, r#"<title>{TITLE}</title><style>{STYLE}</style><rect class="page" {size} rx="6"/>"#)?;
    writeln!(svg, r#"<text class="title" x="{LEFT}" y="28">{TITLE}</text>"#)?;
    let decades = || (low as i32..=high as i32).map(|exponent| (exponent, y(exponent.into())));
    for (exponent, y) in decades() {
        let (value, unit) =
            if exponent < 3 { (10f64.powi(exponent), "ms") } else { (10f64.powi(exponent - 3), "s") };
        text(&mut svg, (LEFT - 8.0, y + 4.0), "end", &format!("{value} {unit}"))?;
    }
    for (panel, percentile) in PERCENTILES.into_iter().enumerate() {
        let left = LEFT + panel as f64 * (PANEL_WIDTH + PANEL_GAP);
        let x = |rate: u32| left + INSET + (PANEL_WIDTH - 2.0 * INSET) * share(rate);
        text(&mut svg, (left + PANEL_WIDTH / 2.0, TOP - 10.0), "middle", percentile)?;
        for (_, y) in decades() {
            writeln!(svg, r#"<path class="grid" d="M{left} {y:.1}h{PANEL_WIDTH}"/>"#)?;
        }
        for &rate in rates {
            writeln!(svg, r#"<path class="grid" d="M{:.1} {TOP}V{bottom}"/>"#, x(rate))?;
            let label = if rate < 1000 { rate.to_string() } else { format!("{}k", f64::from(rate) / 1e3) };
            text(&mut svg, (x(rate), bottom + 18.0), "middle", &label)?;
        }
        for (index, curve) in curves.iter().enumerate().rev() {
            let points: Vec<_> =
                curve.points.iter().map(|(rate, ms)| (x(*rate), y(ms[panel].log10()))).collect();
            line(&mut svg, index, curve, &points)?;
        }
    }
    let caption = "Messages per second. A line ends before the first rate that overloads the broker.";
    text(&mut svg, ((LEFT + WIDTH) / 2.0, bottom + 42.0), "middle", caption)?;
    for (index, curve) in curves.iter().enumerate() {
        let rows = curves.len().div_ceil(2);
        let (x, y) = (LEFT + 400.0 * (index / rows) as f64, LEGEND_TOP + LEGEND_ROW * (index % rows) as f64);
        line(&mut svg, index, curve, &[(x, y), (x + 40.0, y)])?;
        text(&mut svg, (x + 52.0, y + 4.0), "start", curve.name)?;
    }
    writeln!(svg, "</svg>")?;
    Ok(svg)
}

fn text(svg: &mut String, (x, y): (f64, f64), anchor: &str, text: &str) -> fmt::Result {
    let text = text.replace('&', "&amp;").replace('<', "&lt;");
    writeln!(svg, r#"<text x="{x:.1}" y="{y:.1}" text-anchor="{anchor}">{text}</text>"#)
}

/// The markers have several shapes, so that the lines differ in more than their colour.
fn line(svg: &mut String, index: usize, curve: &Curve<'_>, points: &[(f64, f64)]) -> fmt::Result {
    const MARKERS: [&str; 3] = ["m-3.5 -3.5h7v7h-7z", "m0 -5l5 9h-10z", "m0 -5l5 5l-5 5l-5 -5z"];
    let (colour, marker) = (COLOURS[index % COLOURS.len()], MARKERS[index % MARKERS.len()]);
    let stroke =
        if curve.is_own { r#"stroke-width="2.5""# } else { r#"stroke-width="1.8" stroke-dasharray="6 3""# };
    let points: Vec<String> = points.iter().map(|(x, y)| format!("{x:.1} {y:.1}")).collect();
    writeln!(svg, r#"<polyline points="{}" fill="none" stroke="{colour}" {stroke}/>"#, points.join(" "))?;
    points.iter().try_for_each(|point| writeln!(svg, r#"<path d="M{point}{marker}" fill="{colour}"/>"#))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_extreme_points_lie_in_the_corners_of_a_panel() {
        let points = vec![(1_000, [1.0; 3]), (10_000, [10.0; 3]), (100_000, [100.0; 3])];
        let svg = draw(&[Curve { name: "A & B", is_own: true, points }], &[1_000, 10_000, 100_000]).unwrap();
        for part in [r#"points="86.0 348.0 199.0 208.0 312.0 68.0""#, ">100 ms<", ">100k<", ">A &amp; B<"] {
            assert!(svg.contains(part), "{part} is not in {svg}");
        }
    }

    #[test]
    fn a_single_rate_or_no_point_gives_finite_coordinates() {
        for points in [Vec::new(), vec![(500, [0.0, 1.0, 1.0])]] {
            let svg = draw(&[Curve { name: "A", is_own: false, points }], &[500]).unwrap();
            assert!(!svg.contains("NaN") && !svg.contains("inf"), "{svg}");
        }
    }
}
