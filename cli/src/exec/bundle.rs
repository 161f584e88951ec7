//! Files of certificates that add the node's authority to what a program trusts.
//!
//! A file is named by its content and stays, because a program may leave others running. Everybody can read it, because
//! apt and many servers change their user.

use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dfnode_node::folder;
use tempfile::NamedTempFile;

/// Unlike `TMPDIR`, this is open to all users and outlasts a restart.
const USUAL_PLACE: &str = "/var/tmp";
/// The bytes that one line of PEM encodes.
const LINE_BYTES: usize = 48;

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

/// `roots` with `authority` among them.
pub(super) fn joined(roots: &str, authority: &str) -> String {
    if roots.contains(authority.trim()) {
        return roots.to_owned();
    }
    format!("{}\n{authority}", roots.trim_end())
}

/// Saves `text`, and returns the file's path.
pub(super) fn save(text: &str, ending: &str) -> io::Result<String> {
    let name = format!("{:.16}.{ending}", blake3::hash(text.as_bytes()).to_hex());
    let own = format!("dfnode-trust-{}", rustix::process::geteuid().as_raw());
    let save_in = |place: &Path| save_as(&place.join(&own), &name, text);
    let path = save_in(Path::new(USUAL_PLACE))
        .or_else(|_| save_in(&std::env::temp_dir()))
        // Another user may have taken the folder's name.
        .or_else(|_| save_in(&tempfile::tempdir()?.keep()))?;
    let path = path.into_os_string().into_string();
    path.map_err(|_| io::Error::other("TMPDIR is not UTF-8"))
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
