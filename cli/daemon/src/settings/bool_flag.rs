//! Boolean flags that can also be set by a variable or in the configuration file.

use clap::Arg;
use clap::builder::BoolishValueParser;

/// Provides `#[arg(bool_flag())]` for `Option<bool>` fields.
pub(super) trait BoolFlag {
    /// Accepts `--flag` and `--flag=BOOL`, so that the command line can override the file in both directions.
    ///
    /// The `=` is required, so the flag never consumes the next argument.
    fn bool_flag(self) -> Self;
}

impl BoolFlag for Arg {
    fn bool_flag(self) -> Self {
        self.value_parser(BoolishValueParser::new())
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true")
            .value_name("BOOL")
            .hide_possible_values(true)
    }
}
