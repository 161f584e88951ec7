//! The node's identity: a persistent ed25519 key.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use dfnode_base::disk::is_full;
use dfnode_base::{ambient, private_file};
use dfnode_gossip::PeerId;
use libp2p::identity::{Keypair, PublicKey};

/// The name of the key's file in the data folder.
pub const KEY_FILE: &str = "node.key";

/// The prefix of the secret in the file, which identifies the format version.
const KEY_PREFIX: &str = "dfnode-node-key-1:";
const MAX_KEY_FILE_BYTES: u64 = 1024;

/// The node's key pair and the peer id derived from it.
#[derive(Clone)]
pub struct Identity {
    keypair: Keypair,
    peer: PeerId,
}

/// Why the node has no identity. Nothing was changed on disk.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The key cannot be read or written. Check the folder's permissions.
    #[error("cannot use the node key {path}")]
    File {
        /// The file's path.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// Other users could read the key and impersonate this node. `chmod 600` it, or delete it to get a new one.
    #[error("the node key {path} may be used by others (mode {mode:03o}, must be 600)")]
    NotPrivate {
        /// The file's path.
        path: PathBuf,
        /// Its permission bits for group and others.
        mode: u32,
    },
    /// The file holds no key. Restore it, or delete it: the node then gets a new identity.
    #[error("the node key {path} is damaged: restore it, or delete it to get a new identity")]
    Damaged {
        /// The file's path.
        path: PathBuf,
    },
}

impl Identity {
    /// Generates an identity without storing it.
    pub fn generate() -> Self {
        Self::from_secret(ambient::random_bytes())
    }

    /// The identity whose ed25519 secret is `secret`.
    pub fn from_secret(secret: [u8; 32]) -> Self {
        let keypair = Keypair::ed25519_from_bytes(secret)
            .expect("every 32 bytes are the secret of an ed25519 key");
        let peer = raw_key(&keypair.public()).expect("the key is of the ed25519 kind");
        Self { keypair, peer }
    }

    /// Reads the identity in folder `data`, or makes one there.
    ///
    /// # Errors
    ///
    /// If the file cannot be used, is open to others or is damaged; it is never overwritten.
    pub fn load_or_create(data: &Path) -> Result<Self, IdentityError> {
        let path = data.join(KEY_FILE);
        if let Some(identity) = Self::load(&path)? {
            return Ok(identity);
        }
        let (identity, text) = Self::generate_with_text();
        match private_file::create(&path, text.as_bytes()) {
            Ok(true) => Ok(identity),
            // Another process created the file first, so use its key.
            Ok(false) => Self::load(&path)?.ok_or(IdentityError::Damaged { path }),
            Err(source) => Err(IdentityError::File { path, source }),
        }
    }

    /// Stores a new identity in folder `data`, for the node's next start.
    ///
    /// # Errors
    ///
    /// If the file cannot be written.
    pub fn replace(data: &Path) -> Result<Self, IdentityError> {
        let path = data.join(KEY_FILE);
        let (identity, text) = Self::generate_with_text();
        let stored = match private_file::replace(&path, text.as_bytes()) {
            // All keys have one length, so any mix of the two is a key.
            Err(error) if is_full(error.kind()) => private_file::overwrite(&path, text.as_bytes()),
            stored => stored,
        };
        stored.map_err(|source| IdentityError::File { path, source })?;
        Ok(identity)
    }

    /// Generates an identity and the content of its file.
    fn generate_with_text() -> (Self, String) {
        let secret: [u8; 32] = ambient::random_bytes();
        let text = format!("{KEY_PREFIX}{}\n", hex::encode(secret));
        (Self::from_secret(secret), text)
    }

    fn load(path: &Path) -> Result<Option<Self>, IdentityError> {
        let file_error = |source| IdentityError::File {
            path: path.to_owned(),
            source,
        };
        let damaged = || IdentityError::Damaged {
            path: path.to_owned(),
        };
        let (text, mode) = match private_file::read_key(path, MAX_KEY_FILE_BYTES) {
            Ok(read) => read,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => return Err(damaged()),
            Err(error) => return Err(file_error(error)),
        };
        if mode != 0 {
            return Err(IdentityError::NotPrivate {
                path: path.to_owned(),
                mode,
            });
        }
        let mut secret = [0; 32];
        let digits = text.trim().strip_prefix(KEY_PREFIX).ok_or_else(damaged)?;
        hex::decode_to_slice(digits, &mut secret).map_err(|_| damaged())?;
        Ok(Some(Self::from_secret(secret)))
    }

    /// This node's peer id.
    pub const fn peer(&self) -> PeerId {
        self.peer
    }

    /// The libp2p key pair, for mDNS.
    pub const fn keypair(&self) -> &Keypair {
        &self.keypair
    }

    /// Derives a secret for `purpose` that is stable across restarts.
    pub(crate) fn secret_for(&self, purpose: &'static str) -> [u8; 32] {
        let keypair = self.keypair.clone().try_into_ed25519();
        let keypair = keypair.expect("it was made as an ed25519 key");
        blake3::derive_key(purpose, keypair.secret().as_ref())
    }

    /// Signs `bytes`; anyone who knows the [`PeerId`] can verify.
    pub fn sign(&self, bytes: &[u8]) -> [u8; 64] {
        self.keypair
            .sign(bytes)
            .ok()
            .and_then(|signature| signature.try_into().ok())
            .expect("an ed25519 key always signs, with 64 bytes")
    }
}

/// Converts a libp2p peer id. Returns `None` if its key is not ed25519.
pub fn peer_of(peer: &libp2p::PeerId) -> Option<PeerId> {
    // An ed25519 key is short enough for libp2p to put it into the id itself.
    let public = PublicKey::try_decode_protobuf(peer.as_ref().digest()).ok()?;
    raw_key(&public)
}

/// Converts `peer` to a libp2p peer id. Returns `None` if it is not a valid curve point.
pub fn libp2p_peer_of(peer: &PeerId) -> Option<libp2p::PeerId> {
    let key = libp2p::identity::ed25519::PublicKey::try_from_bytes(peer.as_bytes()).ok()?;
    Some(PublicKey::from(key).to_peer_id())
}

fn raw_key(public: &PublicKey) -> Option<PeerId> {
    let key = public.clone().try_into_ed25519().ok()?;
    Some(PeerId::from_bytes(key.to_bytes()))
}

impl fmt::Debug for Identity {
    /// Shows the peer id, never the secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Identity").field(&self.peer).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use ed25519_dalek::{Signature, VerifyingKey};

    use super::*;

    #[test]
    fn an_identity_outlives_a_restart() {
        let data = tempfile::tempdir().unwrap();
        let first = Identity::load_or_create(data.path()).unwrap();
        let second = Identity::load_or_create(data.path()).unwrap();
        assert_eq!(first.peer(), second.peer());
    }

    #[test]
    fn a_key_that_others_may_read_is_refused() {
        let data = tempfile::tempdir().unwrap();
        Identity::load_or_create(data.path()).unwrap();
        let path = data.path().join(KEY_FILE);
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o640)).unwrap();
        let error = Identity::load_or_create(data.path()).unwrap_err();
        assert!(
            matches!(error, IdentityError::NotPrivate { mode: 0o040, .. }),
            "{error}"
        );
    }

    #[test]
    fn a_damaged_key_is_refused_and_kept() {
        let data = tempfile::tempdir().unwrap();
        let path = data.path().join(KEY_FILE);
        for text in [&b""[..], b"dfnode-node-key-1:00", b"hello", b"\xff\xff"] {
            private_file::replace(&path, text).unwrap();
            let error = Identity::load_or_create(data.path()).unwrap_err();
            assert!(matches!(error, IdentityError::Damaged { .. }), "{error}");
            assert_eq!(std::fs::read(&path).unwrap(), text);
        }
    }

    #[test]
    fn a_signature_verifies_under_the_peer_id() {
        let identity = Identity::from_secret([7; 32]);
        let signature = Signature::from_bytes(&identity.sign(b"piece"));
        let key = VerifyingKey::from_bytes(identity.peer().as_bytes()).unwrap();
        assert!(key.verify_strict(b"piece", &signature).is_ok());
        assert!(key.verify_strict(b"other", &signature).is_err());
    }

    #[test]
    fn peer_ids_convert_both_ways() {
        let identity = Identity::generate();
        let libp2p = identity.keypair().public().to_peer_id();
        assert_eq!(peer_of(&libp2p), Some(identity.peer()));
        assert_eq!(libp2p_peer_of(&identity.peer()), Some(libp2p));
    }
}
