//! This host's certificate authority (CA) for TLS interception.
//!
//! An explicit command creates it once, in the node's data directory. Its key can impersonate any host to clients that
//! trust it, so only its owner may read the key and it never leaves that directory.

use std::fs::{self, OpenOptions, Permissions};
use std::io::{self, Write as _};
use std::net::IpAddr;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use dfnode_node::ambient;
use dfnode_node::outbound::OWN_CA_NAME;
use dfnode_node::{service_user, trusted_path};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData as _, SanType,
    SerialNumber,
};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use time::{Duration, OffsetDateTime};

/// The CA's file names.
const CERTIFICATE_FILE: &str = "proxy-ca.crt";
const KEY_FILE: &str = "proxy-ca.key";
/// The data folder of root and of the packaged service, and the command that installs the CA from there.
const SYSTEM_DATA: &str = "/var/lib/dfnode";
pub(crate) const USUAL_INSTALL: &str = "`sudo dfnode ca install`";
/// Validity of the CA certificate.
const CA_DAYS: i64 = 3650;
/// Validity of a host certificate. It is reissued long before it expires.
const LEAF_DAYS: i64 = 90;
/// Certificates are backdated to allow for clock skew.
const BACKDATED: Duration = Duration::days(2);
/// Maximum size of a certificate or key file.
const MAX_FILE_BYTES: u64 = 64 * 1024;

/// Why the certificate authority cannot be loaded or created.
#[derive(Debug, thiserror::Error)]
pub enum CaError {
    /// A file cannot be read or written.
    #[error("cannot use {path}")]
    File {
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The key is accessible to users other than its owner.
    #[error("{0} may be read by others; the key can impersonate any host, so create a new one")]
    Open(PathBuf),
    /// A file has invalid content.
    #[error("{path} is damaged: {why}")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The problem.
        why: String,
    },
    /// Key generation or signing failed.
    #[error("cannot make a certificate: {0}")]
    Crypto(String),
}

/// The certificate authority.
pub struct Ca {
    issuer: Issuer<'static, KeyPair>,
    der: CertificateDer<'static>,
    pem: String,
}

impl std::fmt::Debug for Ca {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Ca(…)")
    }
}

impl Ca {
    /// Returns the certificate's path in a data directory.
    pub fn certificate_path(data: &Path) -> PathBuf {
        data.join(CERTIFICATE_FILE)
    }

    /// Returns the key's path in a data directory.
    pub fn key_path(data: &Path) -> PathBuf {
        data.join(KEY_FILE)
    }

    /// Names the command that installs the CA of a data directory, for use after "run".
    #[doc(hidden)]
    pub fn install_command(data: &Path) -> String {
        let mut path = data.display().to_string();
        if !path
            .chars()
            .all(|it| it.is_alphanumeric() || "/._-".contains(it))
        {
            path = format!("'{}'", path.replace('\'', r"'\''"));
        }
        let command = format!("dfnode ca install --data {path}");
        let is_of_root = fs::metadata(data).is_ok_and(|it| it.uid() == 0);
        if data == Path::new(SYSTEM_DATA) {
            USUAL_INSTALL.to_owned()
        } else if is_of_root || service_user::owner_of(data).is_some() {
            format!("`sudo {command}`")
        } else {
            // Root does not use a key that another user controls.
            format!("`{command}` as the node's user")
        }
    }

    /// Loads the CA from a data directory, if it has one.
    ///
    /// # Errors
    /// If its files cannot be read, another user may have put them there, or others may read the key as well.
    pub fn load(data: &Path) -> Result<Option<Self>, CaError> {
        let (path, key_path) = (Self::certificate_path(data), Self::key_path(data));
        let Some((key, mode)) = read(&key_path)? else {
            return Ok(None);
        };
        let Some((pem, _)) = read(&path)? else {
            return Ok(None);
        };
        if mode & 0o077 != 0 {
            return Err(CaError::Open(key_path));
        }
        let damaged = |path: &Path, why: String| CaError::Damaged {
            path: path.to_owned(),
            why,
        };
        let key = KeyPair::from_pem(&key).map_err(|error| damaged(&key_path, error.to_string()))?;
        let der = CertificateDer::from_pem_slice(pem.as_bytes())
            .map_err(|error| damaged(&path, error.to_string()))?;
        let spki = key.subject_public_key_info();
        if !der.windows(spki.len()).any(|window| window == spki) {
            return Err(damaged(
                &path,
                "it does not match the private key".to_owned(),
            ));
        }
        Ok(Some(Self {
            issuer: Issuer::new(ca_params(&key), key),
            der,
            pem,
        }))
    }

    /// Loads the CA from a data directory, or creates it there.
    ///
    /// # Errors
    /// As [`load`](Self::load), and if the folder cannot be written.
    pub fn load_or_create(data: &Path) -> Result<Self, CaError> {
        if let Some(ca) = Self::load(data)? {
            return Ok(ca);
        }
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(crypto)?;
        let params = ca_params(&key);
        let certificate = params.self_signed(&key).map_err(crypto)?;
        write(&Self::key_path(data), key.serialize_pem().as_bytes(), 0o600)?;
        write(
            &Self::certificate_path(data),
            certificate.pem().as_bytes(),
            0o644,
        )?;
        Ok(Self {
            issuer: Issuer::new(params, key),
            der: certificate.der().clone(),
            pem: certificate.pem(),
        })
    }

    /// Returns the CA certificate in PEM, for clients to trust.
    pub fn pem(&self) -> &str {
        &self.pem
    }

    /// Issues a certificate chain and key for a host.
    pub(crate) fn leaf(&self, host: &str) -> Result<Leaf, CaError> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        let is_short = host.len() <= 64;
        if is_short {
            params.distinguished_name.push(DnType::CommonName, host);
        }
        let name = match host.parse::<IpAddr>() {
            Ok(ip) => SanType::IpAddress(ip),
            Err(_) => SanType::DnsName(host.try_into().map_err(crypto)?),
        };
        params.subject_alt_names = vec![name];
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.use_authority_key_identifier_extension = true;
        // Some clients reject duplicate serial numbers from one issuer.
        params.serial_number = Some(serial());
        (params.not_before, params.not_after) = validity(LEAF_DAYS);
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(crypto)?;
        let signed = params.signed_by(&key, &self.issuer).map_err(crypto)?;
        Ok(Leaf {
            chain: vec![signed.der().clone(), self.der.clone()],
            key: PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.serialize_der())),
        })
    }
}

/// Whether `pem` is the certificate of a CA that dfnode created.
pub fn is_own_certificate(pem: &[u8]) -> bool {
    CertificateDer::from_pem_slice(pem).is_ok_and(|der| {
        der.windows(OWN_CA_NAME.len())
            .any(|window| window == OWN_CA_NAME.as_bytes())
    })
}

/// A host's certificate chain and key.
pub(crate) struct Leaf {
    pub(crate) chain: Vec<CertificateDer<'static>>,
    pub(crate) key: PrivateKeyDer<'static>,
}

/// The fields of the CA certificate. The key determines all of them except the dates.
fn ca_params(key: &KeyPair) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    let mark = blake3::hash(&key.subject_public_key_info()).to_hex();
    let name = format!("{OWN_CA_NAME} {}", &mark[..8]);
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    (params.not_before, params.not_after) = validity(CA_DAYS);
    params
}

fn validity(days: i64) -> (OffsetDateTime, OffsetDateTime) {
    let seconds = i64::try_from(ambient::unix_millis() / 1000).unwrap_or_default();
    let now = OffsetDateTime::from_unix_timestamp(seconds).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    (now - BACKDATED, now + Duration::days(days))
}

fn serial() -> SerialNumber {
    let mut bytes = ambient::random_bytes::<16>();
    // Positive, and never zero.
    bytes[0] = (bytes[0] & 0x7f) | 0x40;
    SerialNumber::from_slice(&bytes)
}

#[expect(
    clippy::needless_pass_by_value,
    reason = "it stands where a function of an owned error is wanted"
)]
fn crypto(error: rcgen::Error) -> CaError {
    CaError::Crypto(error.to_string())
}

fn file(path: &Path) -> impl FnOnce(io::Error) -> CaError + use<> {
    let path = path.to_owned();
    move |source| CaError::File { path, source }
}

/// Returns a file's content and mode, or `None` if it does not exist.
fn read(path: &Path) -> Result<Option<(String, u32)>, CaError> {
    let opened = match trusted_path::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(file(path))?,
    };
    let found = opened.metadata().map_err(file(path))?;
    if found.len() > MAX_FILE_BYTES {
        return Err(CaError::Damaged {
            path: path.to_owned(),
            why: "it is too long".to_owned(),
        });
    }
    let text = io::read_to_string(opened).map_err(file(path))?;
    Ok(Some((text, found.mode())))
}

/// Replaces a file atomically.
fn write(path: &Path, bytes: &[u8], mode: u32) -> Result<(), CaError> {
    let draft = path.with_extension(format!("{:016x}", ambient::seed()));
    let written = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(&draft)
        .and_then(|mut file| {
            // Override the umask.
            file.set_permissions(Permissions::from_mode(mode))?;
            if let Some(service) = path.parent().and_then(service_user::owner_of) {
                fchown(&file, Some(service), None)?;
            }
            file.write_all(bytes)?;
            file.sync_all()
        })
        .and_then(|()| fs::rename(&draft, path));
    written.map_err(file(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ca_is_created_once_and_reloaded() {
        let folder = tempfile::tempdir().unwrap();
        assert!(Ca::load(folder.path()).unwrap().is_none());
        let made = Ca::load_or_create(folder.path()).unwrap();
        let found = Ca::load_or_create(folder.path()).unwrap();
        assert_eq!(made.pem(), found.pem());
        let key = fs::metadata(Ca::key_path(folder.path())).unwrap();
        assert_eq!(key.mode() & 0o777, 0o600);
    }

    #[test]
    fn a_key_readable_by_others_is_rejected() {
        let folder = tempfile::tempdir().unwrap();
        Ca::load_or_create(folder.path()).unwrap();
        let path = Ca::key_path(folder.path());
        fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
        assert!(matches!(Ca::load(folder.path()), Err(CaError::Open(_))));
    }

    #[test]
    fn mismatched_certificate_and_key_are_rejected() {
        let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        Ca::load_or_create(one.path()).unwrap();
        Ca::load_or_create(two.path()).unwrap();
        fs::copy(
            Ca::certificate_path(one.path()),
            Ca::certificate_path(two.path()),
        )
        .unwrap();
        assert!(matches!(Ca::load(two.path()), Err(CaError::Damaged { .. })));
    }

    #[test]
    fn a_leaf_verifies_only_for_its_host() {
        use rustls::client::danger::ServerCertVerifier as _;
        use rustls::pki_types::{ServerName, UnixTime};
        let folder = tempfile::tempdir().unwrap();
        let ca = Ca::load_or_create(folder.path()).unwrap();
        let mut roots = rustls::RootCertStore::empty();
        roots
            .add(CertificateDer::from_pem_slice(ca.pem().as_bytes()).unwrap())
            .unwrap();
        let provider = dfnode_http::crypto_provider();
        let verifier = rustls::client::WebPkiServerVerifier::builder_with_provider(
            std::sync::Arc::new(roots),
            provider,
        )
        .build()
        .unwrap();
        let now =
            UnixTime::since_unix_epoch(std::time::Duration::from_millis(ambient::unix_millis()));
        for host in ["registry.example", "10.1.2.3", "::1"] {
            let leaf = ca.leaf(host).unwrap();
            let accepts = |name: &str| {
                verifier
                    .verify_server_cert(
                        &leaf.chain[0],
                        &leaf.chain[1..],
                        &ServerName::try_from(name.to_owned()).unwrap(),
                        &[],
                        now,
                    )
                    .is_ok()
            };
            assert!(accepts(host), "{host}");
            assert!(!accepts("other.example"), "{host}");
        }
    }

    #[test]
    fn the_install_command_quotes_its_path() {
        let command = Ca::install_command(Path::new("/Jo's data"));
        assert!(command.contains(r"--data '/Jo'\''s data'`"), "{command}");
    }
}
