//! The `[get]` table of the configuration file.

use std::path::PathBuf;

use clap::Args;
use serde::{Deserialize, Serialize};

use super::bool_flag::BoolFlag as _;
use super::rate::{Rate, text_or_number};
use super::values::{self, DurationValue, IgnoredQueryParams};

/// Options that can also be set in the `[get]` table of the configuration file.
#[derive(Debug, Clone, Default, PartialEq, Args, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct GetOptions {
    /// Limit this download to RATE bytes per second, such as `10M`
    #[arg(long, value_name = "RATE", env = "DFNODE_LOCAL_LIMIT")]
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "text_or_number"
    )]
    pub local_limit: Option<Rate>,

    /// Give up on a file after this time, such as `5m` [default: never]
    #[arg(long, value_name = "TIME", env = "DFNODE_TIMEOUT")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout: Option<DurationValue>,

    /// Query parameters to ignore when identifying the file, such as `token&expires`
    #[arg(long, value_name = "K1&K2", env = "DFNODE_FILTER", value_parser = values::filter)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub filter: Option<IgnoredQueryParams>,

    /// Distinguish downloads that have the same URL but different content
    #[arg(long, value_name = "TAG", env = "DFNODE_TAG")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tag: Option<String>,

    /// Revalidate a cached file with the source if the last check is older than this [default: the node's setting]
    #[arg(long, value_name = "TIME", env = "DFNODE_MAX_AGE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_age: Option<DurationValue>,

    /// A PEM file of certificates to trust for this source in addition to the system's
    #[arg(long, value_name = "FILE", env = "DFNODE_CACERT")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cacert: Option<PathBuf>,

    /// Also ask the cloud's metadata service for this host's role, if a store needs a credential
    #[arg(long, env = "DFNODE_INSTANCE_METADATA", bool_flag())]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub instance_metadata: Option<bool>,

    /// If no node runs on this host: keep uploading to peers until idle for this long [default: 5s if there are peers]
    #[arg(long, value_name = "TIME", env = "DFNODE_LINGER")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub linger: Option<DurationValue>,

    /// Print one JSON object for each file: on stdout, or on stderr with `-o -`
    #[arg(long, env = "DFNODE_JSON", bool_flag())]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub json: Option<bool>,

    /// Print only errors
    #[arg(short, long, env = "DFNODE_QUIET", bool_flag())]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quiet: Option<bool>,
}
