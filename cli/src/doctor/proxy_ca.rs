//! Checks the certificate authority with which the proxy intercepts TLS.

use std::path::Path;
use std::{fs, io};

use dfnode_engines::{HostFiles, trust};
use dfnode_node::ambient;
use dfnode_proxy::{Ca, CaError};
use x509_parser::pem::parse_x509_pem;

use super::node::{ExaminedNode, restart};
use super::report::{Check, list};
use crate::print;

const TOPIC: &str = "ca";
const RENEW: &str =
    "run `dfnode ca remove` and `dfnode ca install`, then restart the node and the engines";
/// An authority fails the check this long before it expires.
const RENEWAL_SECONDS: i64 = 30 * 24 * 3600;

/// `needs_trust` tells whether this system must trust the authority, and `has_client` whether an engine uses the proxy.
pub(super) fn check(subject: &ExaminedNode, needs_trust: bool, has_client: bool) -> Vec<Check> {
    let install = install_step(subject);
    let is_missed = subject
        .unshared
        .iter()
        .any(|it| it.reason == "no-authority");
    let proxy = subject.checkup().and_then(|checkup| checkup.proxy.as_ref());
    let in_use = proxy.and_then(|proxy| proxy.authority.as_ref());
    let mut checks = vec![match stored(subject) {
        Err(what) => Check::fail(TOPIC, what, RENEW),
        Ok(stored) if in_use.is_some() && in_use != stored.as_ref() => Check::fail(
            TOPIC,
            "the node still uses a certificate authority that was removed or replaced",
            restart(),
        ),
        Ok(None) if has_client || is_missed => Check::fail(
            TOPIC,
            "the node has no certificate authority, so its proxy shares nothing over HTTPS",
            &install,
        )
        .mild_if(!has_client),
        Ok(None) => Check::ok(
            TOPIC,
            "there is no certificate authority; only engines in proxy mode need one",
        ),
        Ok(Some(_)) if proxy.is_some() && in_use.is_none() => Check::fail(
            TOPIC,
            "the node cannot load the certificate authority",
            format!(
                "make the node's user the owner of {}",
                Ca::key_path(&subject.data).display()
            ),
        ),
        Ok(Some(pem)) => certificate(&pem, needs_trust, &install)
            .unwrap_or_else(|| Check::fail(TOPIC, "the authority's certificate is damaged", RENEW)),
    }];
    // No step here helps with a registry that wants client certificates. The check of sharing names it.
    let tunnelled = proxy.into_iter().flat_map(|proxy| &proxy.tunnelled);
    let distrusted = tunnelled.filter(|host| {
        let mut losses = subject.unshared.iter();
        !losses.any(|it| it.host == **host && it.reason == "client-certificate")
    });
    checks.extend(list(distrusted).map(|hosts| {
        let is_installed = in_use.is_some_and(|pem| is_trusted(pem));
        let step = if is_installed {
            "restart the engine"
        } else {
            &install
        };
        Check::fail(
            TOPIC,
            format!("pulls from {hosts} are not shared: a client distrusted the authority"),
            format!("{step}; any other client is tried again after ten minutes or more"),
        )
    }));
    checks
}

/// The remedy for an authority that is missing, or that the system does not trust.
pub(super) fn install_step(subject: &ExaminedNode) -> String {
    let command = Ca::install_command(&subject.data);
    format!("run {command}, then restart the engines")
}

fn is_trusted(pem: &str) -> bool {
    trust::is_trusted(&HostFiles::new(Path::new("/"), print::note), pem)
}

/// Returns the certificate in the data folder, after checking it against the key if this user can read that.
fn stored(subject: &ExaminedNode) -> Result<Option<String>, String> {
    let pem = fs::read_to_string(Ca::certificate_path(&subject.data)).ok();
    match Ca::load(&subject.data) {
        Ok(None) if pem.is_some() => Err("the certificate authority has lost its key".to_owned()),
        Ok(_) => Ok(pem),
        Err(CaError::File { source, .. }) if source.kind() == io::ErrorKind::PermissionDenied => {
            Ok(pem)
        }
        Err(error) => Err(format!("{:#}", anyhow::anyhow!(error))),
    }
}

/// Returns `None` if `text` is not a certificate.
fn certificate(text: &str, needs_trust: bool, install: &str) -> Option<Check> {
    let (_, pem) = parse_x509_pem(text.as_bytes()).ok()?;
    let validity = pem.parse_x509().ok()?.validity().clone();
    let [from, until] = [validity.not_before, validity.not_after];
    let [first_day, last_day] = [from, until].map(|time| time.to_datetime().date());
    let now = i64::try_from(ambient::unix_millis() / 1000).ok()?;
    if !(from.timestamp()..until.timestamp() - RENEWAL_SECONDS).contains(&now) {
        let what =
            format!("the certificate authority is valid only from {first_day} to {last_day}");
        return Some(Check::fail(
            TOPIC,
            what,
            format!("if the clock is right, {RENEW}"),
        ));
    }
    let valid = format!("the certificate authority is valid until {last_day}");
    if !needs_trust {
        return Some(Check::ok(TOPIC, valid));
    }
    Some(if is_trusted(text) {
        Check::ok(TOPIC, format!("{valid}, and this system trusts it"))
    } else {
        Check::fail(
            TOPIC,
            "this system does not trust the node's certificate authority",
            format!("{install}; `dfnode ca remove` deletes an unused one"),
        )
    })
}
