//! Matches the platforms that users name with those of an index, as container engines do.

use std::fmt;

use serde::Deserialize;

const SYSTEMS: [&str; 6] = ["linux", "windows", "darwin", "freebsd", "wasi", "unknown"];

/// What an image is built for. In a wanted platform, a missing part matches anything.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Platform {
    pub(super) os: String,
    architecture: String,
    variant: Option<String>,
}

impl Platform {
    /// Reads `OS[/ARCHITECTURE[/VARIANT]]`, an architecture of Linux, or `all`.
    pub(super) fn wanted(text: &str) -> Self {
        let text = text.trim().to_ascii_lowercase();
        match text.splitn(3, '/').collect::<Vec<_>>()[..] {
            ["all"] | [] => Self::default(),
            [os] if SYSTEMS.contains(&os) => Self::new(os, "", ""),
            [architecture] => Self::new("linux", architecture, ""),
            [os, architecture] => Self::new(os, architecture, ""),
            [os, architecture, variant, ..] => Self::new(os, architecture, variant),
        }
    }

    fn new(os: &str, architecture: &str, variant: &str) -> Self {
        let (architecture, variant) = match architecture {
            "x86_64" | "x86-64" => ("amd64", variant),
            "i386" | "x86" => ("386", variant),
            "aarch64" => ("arm64", variant),
            "armhf" => ("arm", "v7"),
            "armel" => ("arm", "v6"),
            other => (other, variant),
        };
        Self {
            os: os.to_owned(),
            architecture: architecture.to_owned(),
            variant: Some(variant.to_owned()).filter(|it| !it.is_empty()),
        }
    }

    /// The numbers of a variant such as `v8.2`.
    fn level(&self) -> Option<(u32, u32)> {
        let variant = match (self.variant.as_deref(), &*self.architecture) {
            (Some(variant), _) => variant.trim_start_matches('v'),
            (None, "arm64") => "8",
            (None, "arm") => "7",
            (None, _) => "1",
        };
        let (major, minor) = variant.split_once('.').unwrap_or((variant, "0"));
        Some((major.parse().ok()?, minor.parse().ok()?))
    }

    /// How well `built` suits this wanted platform, if at all. A processor also runs the variants before its own.
    pub(super) fn rank(&self, built: &Self) -> Option<(u32, u32)> {
        let built = Self::wanted(&built.to_string());
        let fits = |wanted: &str, built: &str| wanted.is_empty() || wanted == built;
        if !fits(&self.os, &built.os) || !fits(&self.architecture, &built.architecture) {
            None
        } else if self.variant.is_none() || self.variant == built.variant {
            Some(self.level().unwrap_or_default())
        } else {
            built.level().filter(|level| Some(*level) <= self.level())
        }
    }
}

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.os, self.architecture)?;
        self.variant.iter().try_for_each(|it| write!(f, "/{it}"))
    }
}
