//! The table: what servers do and what a user expects, by theme.

mod breaks;
mod content;
mod heads;
mod hosts;
mod lengths;
mod range;
mod redirects;
mod refusals;
mod registries;
mod signed;
mod tls;
mod validators;

use crate::row::Row;

/// Rows that belong together, under a heading of the page.
pub(crate) struct Theme {
    pub(crate) title: &'static str,
    pub(crate) rows: &'static [Row],
}

/// All rows.
pub(crate) const THEMES: &[Theme] = &[
    Theme {
        title: "Ranges",
        rows: range::ROWS,
    },
    Theme {
        title: "Validators",
        rows: validators::ROWS,
    },
    Theme {
        title: "Lengths",
        rows: lengths::ROWS,
    },
    Theme {
        title: "Broken and slow connections",
        rows: breaks::ROWS,
    },
    Theme {
        title: "Redirects",
        rows: redirects::ROWS,
    },
    Theme {
        title: "Encodings and caching",
        rows: content::ROWS,
    },
    Theme {
        title: "Refusals and credentials",
        rows: refusals::ROWS,
    },
    Theme {
        title: "Headers and URLs",
        rows: heads::ROWS,
    },
    Theme {
        title: "Signed URLs",
        rows: signed::ROWS,
    },
    Theme {
        title: "TLS",
        rows: tls::ROWS,
    },
    Theme {
        title: "Registries, through the proxy",
        rows: registries::ROWS,
    },
    Theme {
        title: "Hosts",
        rows: hosts::ROWS,
    },
];

/// Every row, in the order of the page.
pub(crate) fn all() -> impl Iterator<Item = &'static Row> {
    THEMES.iter().flat_map(|theme| theme.rows)
}
