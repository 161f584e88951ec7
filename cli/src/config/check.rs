//! `dfnode config check`: reports all errors that would keep a node from starting.

use std::fs;
use std::io::{self, Read as _};
use std::path::Path;

use anyhow::{Context, ensure};
use dfnode_gossip::Zone;
use dfnode_node::trusted_path;
use dfnode_proxy::Proxy;

use super::Settings;
use crate::args::NodeArgs;
use crate::exit::{Exit, Failure};
use crate::key;
use crate::log;
use crate::start::proxy_config;

/// The line that starts a PEM certificate.
const PEM_MARK: &str = "-----BEGIN CERTIFICATE-----";

/// The size limit of a certificate file, which must fit into a request to the node.
const MAX_CERTIFICATES_BYTES: usize = 768 * 1024;

/// Returns all errors in the settings.
pub(crate) fn check(settings: &Settings) -> Vec<Failure> {
    let values = &settings.values;
    let files = [
        values
            .cacert
            .as_deref()
            .map(|path| certificates(path).map(drop)),
        values.join_file.as_deref().map(readable),
        Some(folder(&settings.data)),
        values
            .get
            .as_ref()
            .and_then(|get| get.cacert.as_deref())
            .map(|path| certificates(path).map(drop)),
        values
            .zone
            .as_deref()
            .map(|zone| Ok(Zone::try_new(zone).map(drop)?)),
    ];
    let faults = files.into_iter().flatten().filter_map(Result::err);
    let mut faults: Vec<Failure> = faults
        .map(|error| Failure::new(Exit::Usage, error))
        .collect();
    faults.extend(
        values
            .log_level
            .as_deref()
            .and_then(|level| log::check(level).err()),
    );
    faults.extend(key::membership(settings).err());
    faults.extend(proxy(settings).err());
    faults
}

fn proxy(settings: &Settings) -> Result<(), Failure> {
    let config = proxy_config(&Settings {
        // The certificate file is checked separately.
        values: NodeArgs {
            cacert: None,
            ..settings.values.clone()
        },
        ..settings.clone()
    })?;
    let checked = config.map_or(Ok(()), |config| Proxy::check(&config));
    checked.map_err(|error| Failure::new(Exit::Usage, error))
}

/// Reads a file of PEM certificates.
pub(crate) fn certificates(path: &Path) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    trusted_path::open(path)
        .and_then(|mut file| file.read_to_end(&mut bytes))
        .with_context(|| format!("cannot read the certificates {}", path.display()))?;
    let is_pem = bytes
        .windows(PEM_MARK.len())
        .any(|window| window == PEM_MARK.as_bytes());
    ensure!(is_pem, "{} holds no certificate in PEM", path.display());
    ensure!(
        bytes.len() <= MAX_CERTIFICATES_BYTES,
        "{} is too long",
        path.display()
    );
    Ok(bytes)
}

fn readable(path: &Path) -> anyhow::Result<()> {
    fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok(())
}

fn folder(path: &Path) -> anyhow::Result<()> {
    match fs::metadata(path) {
        Ok(found) => ensure!(found.is_dir(), "{} is no folder", path.display()),
        // The node creates the folder when it starts.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error).with_context(|| format!("cannot use {}", path.display())),
    }
    trusted_path::check(path).with_context(|| format!("cannot use {}", path.display()))
}
