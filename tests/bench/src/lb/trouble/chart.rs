//! The manual's line chart of the overload, as SVG.

use super::{scenario::Frontend, series::Overload};
use anyhow::Context as _;
use serde_json::Value;
use std::{fs, path::Path};

/// The picture's size and the edges of the plot, in pixels.
const WIDTH: f64 = 720.0;
const HEIGHT: f64 = 340.0;
const LEFT: f64 = 48.0;
const RIGHT: f64 = WIDTH - 20.0;
const TOP: f64 = 68.0;
const BOTTOM: f64 = HEIGHT - 48.0;
/// Room for one entry of the legend.
const LEGEND_STEP: f64 = 212.0;
/// Distances between the labels of the axes.
const RATE_STEP: usize = 50;
const SECONDS_STEP: usize = 5;

const TITLE: &str = "Requests a second during and after an overload";
/// Blue and orange also differ for readers who confuse red and green.
const WITH_LIMIT: &str = r##"stroke="#0969da" stroke-width="2.5""##;
const WITHOUT_LIMIT: &str = r##"stroke="#d1570a" stroke-width="2.5""##;
const OFFERED: &str = r##"stroke="#57606a" stroke-width="1.5" stroke-dasharray="6 4""##;
const GRID: &str = r##"stroke="#d8dee4""##;

struct Line {
    name: &'static str,
    style: &'static str,
    points: Vec<Point>,
}

/// A position in pixels.
struct Point {
    x: f64,
    y: f64,
}

/// The ends of the axes.
struct Scale {
    seconds: usize,
    rate: usize,
}

/// Returns the chart for a file that `lb trouble --json` wrote.
pub(crate) fn draw(results: &Path) -> anyhow::Result<String> {
    let name = results.display();
    let text = fs::read_to_string(results).with_context(|| format!("cannot read {name}"))?;
    let report: Value =
        serde_json::from_str(&text).with_context(|| format!("{name} is no JSON"))?;
    let overload = report.get(Overload::KEY);
    let overload = overload.with_context(|| format!("{name} has no overload of `lb trouble`"))?;
    Ok(svg(&serde_json::from_value(overload.clone())?))
}

fn svg(overload: &Overload) -> String {
    let rates = overload.successful.values().flatten().chain(&overload.offered);
    let highest = rates.copied().fold(overload.capacity, f64::max).ceil() as usize;
    let scale =
        Scale { seconds: overload.offered.len(), rate: highest.next_multiple_of(RATE_STEP) };
    let mut elements = vec![
        format!(
            r##"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {HEIGHT}" width="{WIDTH}" role="img" font-family="sans-serif" font-size="13" fill="#24292f">"##
        ),
        format!("<title>{TITLE}</title>"),
        // Its own background keeps the chart readable on a dark page.
        format!(r#"<rect width="{WIDTH}" height="{HEIGHT}" rx="6" fill="white"/>"#),
        format!(r#"<text x="{LEFT}" y="24" font-size="15" font-weight="bold">{TITLE}</text>"#),
    ];
    elements.extend(axes(&scale, overload.capacity));
    for (index, line) in lines(overload, &scale).iter().enumerate() {
        let x = LEFT + LEGEND_STEP * index as f64;
        let y = TOP - 22.0;
        elements.push(polyline(&[Point { x, y }, Point { x: x + 26.0, y }], line.style));
        elements.push(label(Point { x: x + 32.0, y }, "start", line.name));
        elements.push(polyline(&line.points, line.style));
    }
    elements.push("</svg>".to_owned());
    elements.join("\n")
}

fn lines(overload: &Overload, scale: &Scale) -> Vec<Line> {
    // The offered load changes in a step, so each second has both of its ends.
    let steps = overload.offered.iter().enumerate().flat_map(|(second, &rate)| {
        [scale.point(second as f64, rate), scale.point(second as f64 + 1.0, rate)]
    });
    let mut lines = vec![Line { name: "offered load", style: OFFERED, points: steps.collect() }];
    let mut add = |frontend, name, style| {
        if let Some(rates) = overload.successful.get(&frontend) {
            let middles = rates.iter().enumerate();
            let points = middles.map(|(second, &rate)| scale.point(second as f64 + 0.5, rate));
            lines.push(Line { name, style, points: points.collect() });
        }
    };
    add(Frontend::Mesh, "successful, with the limit", WITH_LIMIT);
    add(Frontend::MeshWithoutLimit, "successful, without the limit", WITHOUT_LIMIT);
    lines
}

fn axes(scale: &Scale, capacity: f64) -> Vec<String> {
    let across = |rate| [scale.point(0.0, rate), scale.point(scale.seconds as f64, rate)];
    let mut elements = Vec::new();
    for rate in (0..=scale.rate).step_by(RATE_STEP) {
        let ends = across(rate as f64);
        elements.push(polyline(&ends, GRID));
        elements.push(label(Point { x: LEFT - 8.0, y: ends[0].y }, "end", &rate.to_string()));
    }
    for second in (0..=scale.seconds).step_by(SECONDS_STEP) {
        let x = scale.point(second as f64, 0.0).x;
        elements.push(label(Point { x, y: BOTTOM + 14.0 }, "middle", &second.to_string()));
    }
    elements.push(label(Point { x: (LEFT + RIGHT) / 2.0, y: BOTTOM + 34.0 }, "middle", "seconds"));
    let ends = across(capacity);
    elements.push(polyline(&ends, r##"stroke="#57606a" stroke-dasharray="1 3""##));
    elements.push(label(Point { x: RIGHT, y: ends[0].y - 10.0 }, "end", "capacity"));
    elements
}

fn polyline(points: &[Point], style: &str) -> String {
    let points: Vec<_> = points.iter().map(|Point { x, y }| format!("{x:.1},{y:.1}")).collect();
    let points = points.join(" ");
    format!(r#"<polyline fill="none" stroke-linejoin="round" {style} points="{points}"/>"#)
}

/// The text is centred vertically on the point.
fn label(Point { x, y }: Point, anchor: &str, text: &str) -> String {
    format!(r#"<text x="{x:.1}" y="{y:.1}" dy="0.35em" text-anchor="{anchor}">{text}</text>"#)
}

impl Scale {
    fn point(&self, second: f64, rate: f64) -> Point {
        Point {
            x: LEFT + (RIGHT - LEFT) * second / self.seconds as f64,
            y: BOTTOM - (BOTTOM - TOP) * rate / self.rate as f64,
        }
    }
}
