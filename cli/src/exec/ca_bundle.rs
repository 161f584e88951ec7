//! Files of certificates that add the node's authority to what a program trusts.
//!
//! A file is named by its content and stays, because a program may leave others running. Everybody can read it, because
//! apt and many servers change their user. It therefore takes nothing from the user's own files but certificates.

use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dfnode_node::{folder, trusted_path};
use tempfile::NamedTempFile;

use crate::print;

/// Unlike `TMPDIR`, this is open to all users and outlasts a restart.
const USUAL_PLACE: &str = "/var/tmp";
/// The bytes that one line of PEM encodes.
const LINE_BYTES: usize = 48;
/// The kinds of PEM blocks that hold no secret.
const PUBLIC_BLOCKS: [&str; 4] = [
    "CERTIFICATE",
    "TRUSTED CERTIFICATE",
    "X509 CERTIFICATE",
    "X509 CRL",
];
/// The prefix of the saved files' names. The files of release 2059bc71 lack it, and may hold whole copies of the user's
/// own files.
const NAME_PREFIX: &str = "public-";
const APT_SETTING: &str = "Acquire::https::CaInfo";

/// The certificates of the system, or those that `SSL_CERT_FILE` and `SSL_CERT_DIR` name, in PEM.
pub(super) fn system_roots() -> String {
    let mut pem = String::new();
    for certificate in dfnode_http::system_roots() {
        pem.push_str("-----BEGIN CERTIFICATE-----\n");
        for line in certificate.chunks(LINE_BYTES) {
            STANDARD.encode_string(line, &mut pem);
            pem.push('\n');
        }
        pem.push_str("-----END CERTIFICATE-----\n");
    }
    pem
}

/// The certificates and revocation lists in `pem`, without its keys and comments.
pub(super) fn public_part(pem: &[u8]) -> String {
    let is_base64 = |it: char| it.is_ascii_alphanumeric() || "+/= \t\r\n".contains(it);
    let public = |block: &str| {
        let (kind, rest) = block.split_once("-----")?;
        let end = format!("-----END {kind}-----");
        let (body, _) = rest.split_once(&end)?;
        let is_public = PUBLIC_BLOCKS.contains(&kind) && body.chars().all(is_base64);
        is_public.then(|| format!("-----BEGIN {kind}-----{body}{end}\n"))
    };
    let pem = String::from_utf8_lossy(pem);
    pem.split("-----BEGIN ")
        .skip(1)
        .filter_map(public)
        .collect()
}

/// The settings that make apt read the user's `own` and trust `bundle`. Returns `None` if `own` must stay in force as it
/// is, because it names the bundle already or cannot be included.
pub(super) fn apt_settings(own: Option<&Path>, bundle: &str) -> Option<String> {
    let setting = format!("{APT_SETTING} \"{bundle}\";\n");
    // apt skips an `APT_CONFIG` that is no file, but fails at such an `#include`.
    let Some(own) = own.filter(|own| own.is_file()) else {
        return Some(setting);
    };
    if fs::read(own).is_ok_and(|text| text.ends_with(setting.as_bytes())) {
        return None;
    }
    let own = std::path::absolute(own).ok()?;
    let own = own
        .to_str()
        .filter(|own| !own.contains(['"', '\n', '\t']))?;
    Some(format!("#include \"{own}\";\n{setting}"))
}

/// `roots` with `authority` among them.
pub(super) fn joined(roots: &str, authority: &str) -> String {
    if roots.contains(authority.trim()) {
        return roots.to_owned();
    }
    format!("{}\n{authority}", roots.trim_end())
}

/// Saves `text`, and returns the file's path.
pub(super) fn save(text: &str, ending: &str) -> io::Result<String> {
    let name = format!(
        "{NAME_PREFIX}{:.16}.{ending}",
        blake3::hash(text.as_bytes()).to_hex()
    );
    let save_in = |place: &Path| save_as(&folder_in(place), &name, text);
    let path = save_in(Path::new(USUAL_PLACE))
        .or_else(|_| save_in(&std::env::temp_dir()))
        // Another user may have taken the folder's name.
        .or_else(|_| save_in(&tempfile::tempdir()?.keep()))?;
    let path = path.into_os_string().into_string();
    path.map_err(|_| io::Error::other("TMPDIR is not UTF-8"))
}

fn folder_in(place: &Path) -> PathBuf {
    place.join(format!(
        "dfnode-trust-{}",
        rustix::process::geteuid().as_raw()
    ))
}

/// Hides the secrets that release 2059bc71 has copied for this user. Its files stay, because programs may still use them.
pub(super) fn hide_copied_secrets() {
    for folder in [USUAL_PLACE.into(), std::env::temp_dir()].map(|place| folder_in(&place)) {
        let files = trusted_path::check(&folder).and_then(|()| fs::read_dir(&folder));
        for file in files.into_iter().flatten().flatten() {
            let name = file.file_name().to_string_lossy().into_owned();
            let is_open = |it: fs::Metadata| it.is_file() && it.permissions().mode() & 0o044 != 0;
            if name.starts_with(NAME_PREFIX)
                || name.starts_with('.')
                || !file.metadata().is_ok_and(is_open)
            {
                continue;
            }
            let what = match hide_secrets(&folder, &name) {
                Ok(false) => continue,
                Ok(true) => "showed all users a copy of your key or apt settings; dfnode has hidden it, but change any secret that was in it".to_owned(),
                Err(error) => format!("may show all users a copy of your key or apt settings, and cannot be changed ({error}); delete it"),
            };
            print::warnings([format!("{} {what}", file.path().display())]);
        }
    }
}

/// Returns whether the file had a key or the user's own settings.
fn hide_secrets(folder: &Path, name: &str) -> io::Result<bool> {
    let path = folder.join(name);
    let bytes = fs::read(&path)?;
    let text = String::from_utf8_lossy(&bytes);
    if path.extension().is_some_and(|ending| ending == "pem") {
        let public = public_part(&bytes);
        if public != text {
            save_as(folder, name, &public)?;
        }
        return Ok(text.contains("PRIVATE KEY"));
    }
    let has_more = text.trim().lines().count() > 1 || !text.trim().starts_with(APT_SETTING);
    if has_more {
        fs::set_permissions(path, Permissions::from_mode(0o600))?;
    }
    Ok(has_more)
}

fn save_as(folder: &Path, name: &str, text: &str) -> io::Result<PathBuf> {
    folder::make_trusted(folder, 0o755)?;
    // Writing it anew each time keeps it from being cleaned up as unused.
    let (path, mut file) = (folder.join(name), NamedTempFile::new_in(folder)?);
    file.write_all(text.as_bytes())?;
    fs::set_permissions(&file, Permissions::from_mode(0o644))?;
    file.persist(&path)?;
    std::path::absolute(path)
}
