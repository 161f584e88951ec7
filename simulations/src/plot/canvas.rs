//! Draws a plot as SVG and renders the PNG from it, so that both match.

use std::io;
use std::path::{Path, PathBuf};

use plotters::coord::Shift;
use plotters::drawing::{DrawingArea, DrawingAreaErrorKind, IntoDrawingArea as _};
use plotters::prelude::SVGBackend;
use plotters::style::WHITE;
use resvg::tiny_skia::{Pixmap, Transform};
use resvg::usvg::{self, Font, FontData, FontKey, FontResolver};

use super::PlotError;

/// Size in pixels. It is twice the display size, because coordinates are rounded to integers.
pub(super) const SIZE: (u32, u32) = (1600, 1000);
/// A generic family that every SVG viewer has. For PNGs it maps to the bundled font.
pub(super) const FONT: &str = "sans-serif";

/// The font is bundled so that PNGs do not depend on the installed fonts.
const FONT_DATA: &[u8] = include_bytes!("../../fonts/DejaVuSans-latin.ttf");

pub(super) type Canvas<'a> = DrawingArea<SVGBackend<'a>, Shift>;
pub(super) type DrawError = DrawingAreaErrorKind<io::Error>;
pub(super) type Drawn = Result<(), DrawError>;

/// Writes `name.svg` and `name.png`.
pub(super) fn write(
    dir: &Path,
    name: &str,
    draw: impl FnOnce(&Canvas<'_>) -> Drawn,
) -> Result<(), PlotError> {
    let mut svg = String::new();
    {
        let canvas = SVGBackend::with_string(&mut svg, SIZE).into_drawing_area();
        canvas.fill(&WHITE)?;
        draw(&canvas)?;
        canvas.present()?;
    }
    let png = render(&svg).map_err(PlotError::Render)?;
    let store = |extension: &str, bytes: &[u8]| {
        let path: PathBuf = dir.join(name).with_extension(extension);
        std::fs::write(&path, bytes).map_err(|source| PlotError::Write { path, source })
    };
    std::fs::create_dir_all(dir).map_err(|source| PlotError::Write {
        path: dir.to_owned(),
        source,
    })?;
    store("svg", svg.as_bytes())?;
    store("png", &png)
}

/// Sets all text in the bundled font.
struct BundledFont;

impl FontResolver for BundledFont {
    fn select_font(&self, _: &Font) -> Option<FontKey> {
        Some(FontKey(0))
    }

    fn select_fallback(&self, _: char, _: &Font, _: &[FontKey]) -> Option<FontKey> {
        None
    }

    fn load(&self, _: FontKey) -> Option<FontData> {
        Some(FontData::new(FONT_DATA, 0))
    }
}

fn render(svg: &str) -> Result<Vec<u8>, String> {
    let resolvers = usvg::Resolvers {
        font: &BundledFont,
        ..usvg::Resolvers::default()
    };
    let tree = usvg::Tree::from_str(svg, &usvg::Options::default(), &resolvers)
        .map_err(|error| error.to_string())?;
    let mut pixels = Pixmap::new(SIZE.0, SIZE.1).ok_or("the image size is zero")?;
    resvg::render(&tree, Transform::identity(), &mut pixels.as_mut());
    pixels.encode_png().map_err(|error| error.to_string())
}
