//! Makes a key the one that a node uses when none is named.

use std::{fs, io};

use dfnode_base::{ambient, private_file};

use super::{ClusterKeys, KEY_FILE, KeyLookup, read};

impl KeyLookup {
    /// Changes the data folder so that a lookup without `file` and `variable` finds `keys`. Blocking.
    ///
    /// The folder's key of another cluster is kept under another name, because it may be the only copy.
    ///
    /// # Errors
    ///
    /// If the folder cannot be written. Its key is then unchanged.
    pub fn remember(&self, keys: &ClusterKeys) -> io::Result<()> {
        let path = self.data.join(KEY_FILE);
        let keys_in = |path| read(path).ok().flatten().map(|(keys, _)| keys);
        let shares_a_token = |old: ClusterKeys| keys.accepted().any(|key| key == old.current());
        let exists = path.exists();
        if exists && !keys_in(&path).is_some_and(shares_a_token) {
            let kept = format!("{KEY_FILE}.{}", ambient::unix_millis());
            let kept = self.data.join(kept);
            fs::hard_link(&path, &kept)?;
            tracing::info!(
                "the key of the previous cluster is kept in {}",
                kept.display()
            );
        }
        // A copy would hide later changes to the system's key.
        if keys_in(&self.system).as_ref() == Some(keys) {
            return if exists {
                fs::remove_file(&path)
            } else {
                Ok(())
            };
        }
        let lines: Vec<_> = keys.accepted().map(ToString::to_string).collect();
        private_file::replace(&path, (lines.join("\n") + "\n").as_bytes())
    }
}
