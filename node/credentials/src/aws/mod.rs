//! AWS's configuration, read as botocore reads it.
//!
//! `ini` parses the files, `config` finds a setting in them or in a variable, and `endpoints` derives the endpoints.
//! `chain` chooses the source of the key, for which `sts`, `sso` and `process` ask others. An error names the setting,
//! but never quotes a line, which may be secret.

mod chain;
mod config;
mod endpoints;
mod ini;
mod process;
mod sso;
mod sts;

pub(crate) use self::config::Config;
