//! A heat map of the fraction of live hosts that hold each block over time.

use std::path::Path;

use plotters::element::{Rectangle, Text};
use plotters::style::ShapeStyle;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use super::canvas::{self, Canvas, Drawn, SIZE};
use super::chart::{self, ChartLabels, FAINT, INK};
use super::{CrowdRun, PlotError, labels, shades};
use crate::report::Sample;

const NAME: &str = "blocks";
/// Maximum number of rows. With more blocks, adjacent ones share a row.
const MOST_ROWS: usize = 200;
/// Width reserved for the colour scale.
const SCALE: u32 = 230;

pub(super) fn draw(crowd: &CrowdRun, dir: &Path) -> Result<(), PlotError> {
    let (report, scenario) = (&crowd.report, &crowd.scenario);
    let samples = &report.samples;
    let blocks = samples.first().map_or(0, |sample| sample.holders.len());
    let Some(end) = samples.last().map(|sample| sample.seconds) else {
        return Err(PlotError::Nothing { picture: NAME });
    };
    let below = format!(
        "{}, {} hosts, seed {}",
        labels::setting(scenario),
        labels::count(scenario.nodes),
        scenario.seed
    );
    let frame = ChartLabels {
        title: "How the blocks spread",
        below_title: &below,
        x: "time since the first start, s",
        y: "block of the file",
        x_label: &|x| format!("{}", (x * 100.0).round() / 100.0),
        y_label: &|y| format!("{y:.0}"),
        right: SCALE,
    };
    #[expect(clippy::cast_precision_loss, reason = "numbers of blocks")]
    let height = blocks as f64;
    canvas::write(dir, NAME, |canvas| {
        let mut plane = frame.draw(canvas, 0.0..end.max(0.001), 0.0..height.max(1.0))?;
        let rows = blocks.div_ceil(MOST_ROWS).max(1);
        for first in (0..blocks).step_by(rows) {
            let last = (first + rows).min(blocks);
            #[expect(clippy::cast_precision_loss, reason = "numbers of blocks")]
            let (low, high) = (first as f64, last as f64);
            let row = row(samples, first, last);
            plane.draw_series(row.iter().map(|(from, share)| {
                // Extend each tile to the end and paint later ones over it, to avoid seams.
                chart::tile((*from, low), (end, high), shades::of(*share))
            }))?;
        }
        scale(canvas)
    })
}

/// Returns a row's (start time, fraction) runs, merging samples of equal colour.
fn row(samples: &[Sample], first: usize, last: usize) -> Vec<(f64, f64)> {
    let mut runs: Vec<(f64, f64)> = Vec::new();
    for sample in samples {
        let holders: u32 = sample.holders[first..last].iter().sum();
        #[expect(clippy::cast_precision_loss, reason = "numbers of blocks")]
        let all = f64::from(sample.live.max(1)) * (last - first) as f64;
        let share = f64::from(holders) / all;
        let same = |(_, before): &(f64, f64)| shades::of(*before) == shades::of(share);
        if !runs.last().is_some_and(same) {
            runs.push((sample.seconds, share));
        }
    }
    runs
}

/// Draws the colour scale to the right of the map.
fn scale(canvas: &Canvas<'_>) -> Drawn {
    const STEPS: i32 = 50;
    let left = i32::try_from(SIZE.0 - SCALE).unwrap_or(0) + 50;
    let (top, step) = (250, 12);
    let bottom = top + STEPS * step;
    for number in 0..STEPS {
        let shade = shades::of(f64::from(number) / f64::from(STEPS - 1));
        let low = bottom - number * step;
        canvas.draw(&chart::tile((left, low - step), (left + 40, low), shade))?;
    }
    let border = ShapeStyle::from(FAINT).stroke_width(2);
    canvas.draw(&Rectangle::new([(left, top), (left + 40, bottom)], border))?;
    for percent in [0, 25, 50, 75, 100] {
        let y = bottom - STEPS * step * percent / 100;
        let style = chart::label_style(INK, chart::anchor_left());
        canvas.draw(&Text::new(format!("{percent} %"), (left + 52, y), style))?;
    }
    let above = chart::label_style(INK, Pos::new(HPos::Left, VPos::Bottom));
    canvas.draw(&Text::new("live hosts", (left, top - 62), above.clone()))?;
    canvas.draw(&Text::new("that hold it", (left, top - 22), above))
}

#[cfg(test)]
mod tests {
    use super::row;
    use crate::report::Sample;

    #[test]
    fn equal_samples_make_one_rectangle() {
        let sample = |seconds, holders: u32| Sample {
            seconds,
            live: 4,
            holders: vec![holders, holders],
        };
        let samples = [
            sample(0.0, 0),
            sample(1.0, 0),
            sample(2.0, 2),
            sample(3.0, 4),
        ];
        assert_eq!(row(&samples, 0, 2), [(0.0, 0.0), (2.0, 0.5), (3.0, 1.0)]);
    }
}
