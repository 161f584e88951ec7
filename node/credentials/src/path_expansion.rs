//! Expands `~` and `$NAME` in paths as the vendors' Python libraries do, and finds Hugging Face's cache and token.

use std::fs;
use std::path::PathBuf;

use crate::environment::LookupContext;

impl LookupContext {
    /// The cache of Hugging Face's libraries.
    pub fn hub_cache(&self) -> Option<PathBuf> {
        self.hub_path(&["HF_HUB_CACHE", "HUGGINGFACE_HUB_CACHE"], "hub")
    }

    pub(crate) fn hub_token_file(&self) -> Option<PathBuf> {
        self.hub_path(&["HF_TOKEN_PATH"], "token")
    }

    /// The path in one of these variables, or else `name` in Hugging Face's folder.
    fn hub_path(&self, variables: &[&str], name: &str) -> Option<PathBuf> {
        let path = self
            .get(variables)
            .or_else(|| Some(format!("{}/{name}", self.get(&["HF_HOME"])?)))
            .or_else(|| {
                Some(format!(
                    "{}/huggingface/{name}",
                    self.get(&["XDG_CACHE_HOME"])?
                ))
            })
            .unwrap_or_else(|| format!("~/.cache/huggingface/{name}"));
        Some(self.with_home(&self.with_values(&path))?.into())
    }

    /// Expands a path. What is unknown stays as it is written.
    pub(crate) fn expand(&self, path: &str) -> String {
        let path = self.with_values(path);
        self.with_home(&path).unwrap_or(path)
    }

    /// Expands a leading `~` or `~USER`. Returns `None` if that home is unknown.
    fn with_home(&self, path: &str) -> Option<String> {
        let Some(rest) = path.strip_prefix('~') else {
            return Some(path.to_owned());
        };
        let (user, rest) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        if user.is_empty() {
            return Some(self.get(&["HOME"])? + rest);
        }
        let users = fs::read_to_string("/etc/passwd").ok()?;
        let line = users
            .lines()
            .find(|line| line.split(':').next() == Some(user))?;
        Some(format!("{}{rest}", line.split(':').nth(5)?))
    }

    /// Expands `$NAME` and `${NAME}`, if that variable is set.
    fn with_values(&self, path: &str) -> String {
        let mut parts = path.split('$');
        let mut expanded = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let end = part.find(|it: char| !it.is_ascii_alphanumeric() && it != '_');
            let braced = part.strip_prefix('{').and_then(|it| it.split_once('}'));
            let (name, rest) = braced.unwrap_or_else(|| part.split_at(end.unwrap_or(part.len())));
            match self.get(&[name]) {
                Some(value) => expanded.extend([value.as_str(), rest]),
                None => expanded.extend(["$", part]),
            }
        }
        expanded
    }
}
