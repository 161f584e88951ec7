//! Draws the time and the source's load against the number of hosts, as SVG.

use std::fmt::Write as _;

/// The size of a panel's area for data, and the place of its lower edge.
const WIDTH: f64 = 280.0;
const HEIGHT: f64 = 170.0;
const BOTTOM: f64 = 235.0;
/// The contenders' names and colours, in the order of a [`Point`]'s values.
const LINES: [(&str, &str); 2] = [("plain downloads", "#b45309"), ("dfnode", "#047857")];

/// The results for one size of the cluster: first without dfnode, then with it.
pub(super) struct Point {
    pub(super) hosts: f64,
    pub(super) seconds: [f64; 2],
    pub(super) copies: [f64; 2],
}

/// The picture has a background of its own, so that it is readable on a dark page too.
pub(super) fn draw(title: &str, points: &[Point]) -> String {
    let time = panel("Seconds until the last host is done", points, |it| {
        it.seconds
    });
    let load = panel("Copies that the source sends", points, |it| it.copies);
    format!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" width="720" height="280" viewBox="0 0 720 280" font-family="sans-serif" font-size="13" text-anchor="middle" fill="#1f2937">
<title>{title}</title>
<rect width="720" height="280" rx="8" fill="#fff"/>
<g transform="translate(35)">
{time}</g>
<g transform="translate(395)">
{load}</g>
</svg>
"##
    )
}

/// Both axes are linear and begin at 0. Each point shows its value, so there is no vertical scale.
fn panel(heading: &str, points: &[Point], values: fn(&Point) -> [f64; 2]) -> String {
    let most_hosts = points.iter().map(|it| it.hosts).fold(0.0, f64::max);
    let highest = points.iter().flat_map(values).fold(0.0, f64::max);
    let across = |point: &Point| (WIDTH * point.hosts / most_hosts).round();
    let down = |value: f64| (BOTTOM - HEIGHT * value / highest).round();
    let (middle, below) = (WIDTH / 2.0, BOTTOM + 18.0);
    let mut svg = format!(
        r##"<text x="{middle}" y="26" font-size="15" font-weight="bold">{heading}</text>
<path d="M0 {BOTTOM}H{WIDTH}" stroke="#9ca3af"/>
<text x="{middle}" y="{}">hosts</text>
"##,
        below + 17.0
    );
    for point in points {
        let (x, hosts) = (across(point), point.hosts);
        let tick = format!(r##"<path d="M{x} {BOTTOM}v5" stroke="#9ca3af"/>"##);
        writeln!(svg, r#"{tick}<text x="{x}" y="{below}">{hosts}</text>"#).unwrap();
    }
    for (line, ((name, colour), y)) in LINES.into_iter().zip([66, 86]).enumerate() {
        writeln!(svg, r#"<g fill="{colour}">"#).unwrap();
        writeln!(svg, r#"<text y="{y}" text-anchor="start">● {name}</text>"#).unwrap();
        let mut corners = Vec::new();
        for point in points {
            let (value, other) = (values(point)[line], values(point)[1 - line]);
            let (x, y) = (across(point), down(value));
            // Where the two labels would overlap, that of the higher value goes on top.
            let stacked = if value > other { down(other) - 14.0 } else { y };
            let above = y.min(stacked) - 9.0;
            let decimals = usize::from(value < 100.0);
            let label = format!(r#"<text x="{x}" y="{above}">{value:.decimals$}</text>"#);
            writeln!(svg, r#"<circle cx="{x}" cy="{y}" r="3.5"/>{label}"#).unwrap();
            corners.push(format!("{x},{y}"));
        }
        let corners = corners.join(" ");
        let pen = format!(r#"fill="none" stroke="{colour}" stroke-width="2""#);
        writeln!(svg, "<polyline points=\"{corners}\" {pen}/>\n</g>").unwrap();
    }
    svg
}
