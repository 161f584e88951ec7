//! Plots of simulation results, each written as SVG and PNG.

mod blocks;
mod canvas;
mod chart;
mod finish;
mod growth;
mod labels;
mod shades;

use std::io;
use std::path::{Path, PathBuf};

use plotters::drawing::DrawingAreaErrorKind;

use crate::report::CrowdRun;

/// A plot could not be made. Plots written earlier are complete and are kept.
#[derive(Debug, thiserror::Error)]
pub enum PlotError {
    /// There is no data: no host finished, or the scenario did not enable sampling.
    #[error("nothing to draw in {picture}")]
    Nothing {
        /// The plot's name.
        picture: &'static str,
    },
    /// Drawing failed. This is a bug.
    #[error("cannot draw")]
    Draw(#[from] DrawingAreaErrorKind<io::Error>),
    /// Rendering the PNG failed. This is a bug.
    #[error("cannot render: {0}")]
    Render(String),
    /// The plot could not be written.
    #[error("cannot write {path}")]
    Write {
        /// The destination.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
}

/// Plots finish times and block distribution into `dir`.
///
/// The scenario must have enabled sampling.
///
/// # Errors
///
/// If there is nothing to draw, or `dir` cannot be written.
pub fn plot_crowd(crowd: &CrowdRun, dir: &Path) -> Result<(), PlotError> {
    finish::draw(crowd, dir)?;
    blocks::draw(crowd, dir)
}

/// Plots time, source copies and control traffic by crowd size, and the finish times of the largest crowd.
///
/// Runs of the same size are averaged.
///
/// # Errors
///
/// If there is nothing to draw, or `dir` cannot be written.
pub fn plot_growth(crowds: &[CrowdRun], dir: &Path) -> Result<(), PlotError> {
    growth::draw(crowds, dir)?;
    // On a tie, use the first.
    let greatest = crowds.iter().rev().max_by_key(|crowd| crowd.scenario.nodes);
    greatest.map_or(Ok(()), |crowd| finish::draw(crowd, dir))
}

#[cfg(test)]
mod tests;
