//! Certificates that container engines trust for one registry.

use std::fs;
use std::path::Path;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use tracing::debug;

use crate::origin::{Authority, Scheme};

/// Certificate directories of docker, podman and containerd. Subdirectories are named `HOST:PORT`, or `HOST` for the
/// default port.
const FOLDERS: &[&str] = &[
    "/etc/docker/certs.d",
    "/etc/containers/certs.d",
    "/etc/containerd/certs.d",
    // Copies of the files that a `hosts.toml` names, made by `dfnode setup --hosts-dir`.
    "/etc/containerd/certs.d/.dfnode-trust",
];

/// The certificates that engines on this host trust for `authority`.
pub(crate) fn trusted_for(authority: &Authority) -> Vec<CertificateDer<'static>> {
    let folders = FOLDERS.iter().map(Path::new);
    folders.flat_map(|folder| read(folder, authority)).collect()
}

fn read(folder: &Path, authority: &Authority) -> Vec<CertificateDer<'static>> {
    let is_usual = authority.port() == Scheme::Https.port();
    let short = is_usual.then(|| authority.host().to_owned());
    let mut found = Vec::new();
    for name in short.into_iter().chain([authority.to_string()]) {
        let Ok(files) = fs::read_dir(folder.join(name)) else {
            continue;
        };
        let files = files.flatten().map(|file| file.path());
        // Engines use other extensions for client keys and certificates.
        for file in files.filter(|file| file.extension().is_some_and(|end| end == "crt")) {
            match CertificateDer::pem_file_iter(&file)
                .and_then(Iterator::collect::<Result<Vec<_>, _>>)
            {
                Ok(certificates) => found.extend(certificates),
                Err(error) => debug!(file = %file.display(), %error, "no certificates"),
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn engine_certificates_apply_per_host_and_port() {
        let folder = tempfile::tempdir().unwrap();
        let write = |host: &str, file: &str| {
            let made = rcgen::generate_simple_self_signed([host.to_owned()]).unwrap();
            let registry = folder.path().join(host);
            fs::create_dir_all(&registry).unwrap();
            fs::write(registry.join(file), made.cert.pem()).unwrap();
        };
        write("a.example", "ca.crt");
        write("a.example:5000", "one.crt");
        write("a.example:5000", "two.crt");
        write("a.example:5000", "client.cert");
        fs::write(folder.path().join("a.example/broken.crt"), "text").unwrap();
        let count = |authority: &str| {
            let authority = Authority::parse(authority, None).unwrap();
            read(folder.path(), &authority).len()
        };
        assert_eq!(count("a.example:443"), 1);
        assert_eq!(count("a.example:5000"), 2);
        assert_eq!(count("a.example:5001"), 0);
        assert_eq!(count("b.example:443"), 0);
    }
}
