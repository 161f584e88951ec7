//! Draws the time and the source's load against the number of hosts, as SVG.

use std::fmt::Write as _;

/// The size of a panel's area for data, and the place of its lower edge.
const WIDTH: f64 = 255.0;
const HEIGHT: f64 = 160.0;
const BOTTOM: f64 = 208.0;
/// The distance between lines of text.
const ROW: f64 = 19.0;
/// The contenders' names and colours, in the order of a [`Point`]'s values.
const LINES: [(&str, &str); 2] = [("curl", "#b45309"), ("dfnode", "#047857")];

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
<g transform="translate(75)">
{time}</g>
<g transform="translate(435)">
{load}</g>
</svg>
"##
    )
}

/// Both axes are linear and begin at 0. The values stand in rows below the points, in the place of a vertical scale.
fn panel(heading: &str, points: &[Point], values: fn(&Point) -> [f64; 2]) -> String {
    let most_hosts = points.iter().map(|it| it.hosts).fold(0.0, f64::max);
    let highest = points.iter().flat_map(values).fold(0.0, f64::max);
    let across = |point: &Point| (WIDTH * point.hosts / most_hosts).round();
    let (middle, row) = (WIDTH / 2.0 - 20.0, BOTTOM + ROW);
    let mut svg = format!(
        r##"<text x="{middle}" y="28" font-size="15" font-weight="bold">{heading}</text>
<path d="M0 {BOTTOM}H{WIDTH}" stroke="#9ca3af"/>
<text x="-12" y="{row}" text-anchor="end">hosts</text>
"##
    );
    for point in points {
        let (x, hosts) = (across(point), point.hosts);
        let guide = format!(r##"<path d="M{x} {BOTTOM}v-{HEIGHT}" stroke="#e5e7eb"/>"##);
        writeln!(svg, r#"{guide}<text x="{x}" y="{row}">{hosts}</text>"#).unwrap();
    }
    for ((line, (name, colour)), place) in LINES.into_iter().enumerate().zip([2.0, 3.0]) {
        let row = BOTTOM + ROW * place;
        let label = format!(r#"<text x="-12" y="{row}" text-anchor="end">{name}</text>"#);
        writeln!(svg, r#"<g fill="{colour}">{label}"#).unwrap();
        let mut corners = Vec::new();
        for point in points {
            let value = values(point)[line];
            let (x, y) = (across(point), (BOTTOM - HEIGHT * value / highest).round());
            let decimals = usize::from(value < 20.0);
            let label = format!(r#"<text x="{x}" y="{row}">{value:.decimals$}</text>"#);
            writeln!(svg, r#"<circle cx="{x}" cy="{y}" r="3.5"/>{label}"#).unwrap();
            corners.push(format!("{x},{y}"));
        }
        let corners = corners.join(" ");
        let pen = format!(r#"fill="none" stroke="{colour}" stroke-width="2""#);
        writeln!(svg, "<polyline points=\"{corners}\" {pen}/>\n</g>").unwrap();
    }
    svg
}
