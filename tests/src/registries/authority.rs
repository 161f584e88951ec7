//! The lab's stand-in for public certificate authorities.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, KeyUsagePurpose,
    SanType,
};

/// Signs the certificates of the lab's servers. Every host with a private root trusts it.
pub struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    dir: PathBuf,
}

/// A certificate with its key, as files in PEM.
pub struct Identity {
    pub certificate: PathBuf,
    pub key: PathBuf,
}

impl Authority {
    /// Creates a CA that keeps its files in `dir`.
    pub fn create(dir: &Path) -> Self {
        fs::create_dir_all(dir).unwrap();
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let name = &mut params.distinguished_name;
        name.push(DnType::CommonName, "dfnode lab internet authority");
        Self {
            issuer: CertifiedIssuer::self_signed(params, key).unwrap(),
            dir: dir.to_owned(),
        }
    }

    /// Its own certificate.
    pub fn pem(&self) -> String {
        self.issuer.pem()
    }

    /// A certificate for `names` and `addresses`, in files called `file`.
    pub fn identify(&self, file: &str, names: &[&str], addresses: &[Ipv4Addr]) -> Identity {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).unwrap();
        params.use_authority_key_identifier_extension = true;
        let addresses = addresses.iter().map(|ip| SanType::IpAddress((*ip).into()));
        params.subject_alt_names.extend(addresses);
        let leaf = params.signed_by(&key, &self.issuer).unwrap();
        let path = |ending: &str| self.dir.join(format!("{file}.{ending}"));
        fs::write(path("pem"), leaf.pem()).unwrap();
        fs::write(path("key"), key.serialize_pem()).unwrap();
        Identity {
            certificate: path("pem"),
            key: path("key"),
        }
    }
}
