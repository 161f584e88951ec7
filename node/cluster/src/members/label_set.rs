//! The labels of a host's node in Kubernetes. They do not fit a card, which has only their hash.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The limit on a set, as JSON. A node with GPUs and feature discovery has about 8 kB.
/// Beyond it, the longest labels are left out.
const MAX_SET_BYTES: usize = 24 * 1024;
/// The longest key that Kubernetes allows.
const MAX_TEXT_BYTES: usize = 317;
/// Stands for the host's own name as a value, so that the hosts of a pool have the same set.
const OWN_NAME: &str = "=";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LabelSet(BTreeMap<String, String>);

/// Whether a node can have this label. Its value may be empty.
pub(super) fn is_label(key: &str, value: &str) -> bool {
    let is_allowed = |it: char| it.is_ascii_alphanumeric() || ".-_/".contains(it);
    let is_plain = |text: &str| text.len() <= MAX_TEXT_BYTES && text.chars().all(is_allowed);
    !key.is_empty() && is_plain(key) && is_plain(value)
}

const fn cost(key: &str, value: &str) -> usize {
    key.len() + value.len() + r#""":"","#.len()
}

impl LabelSet {
    /// The set of the host `name`. If the labels exceed the limit, the longest are left out.
    pub(super) fn of(name: &str, labels: &BTreeMap<String, String>) -> Self {
        let mut valid: Vec<_> = labels.iter().filter(|it| is_label(it.0, it.1)).collect();
        valid.sort_by_key(|it| cost(it.0, it.1));
        let mut room = MAX_SET_BYTES;
        let fitting = valid.into_iter().map_while(|(key, value)| {
            room = room.checked_sub(cost(key, value))?;
            let value = if value == name { OWN_NAME } else { value };
            Some((key.clone(), value.to_owned()))
        });
        Self(fitting.collect())
    }

    /// Whether a member's set is within the limits.
    pub(super) fn is_valid(&self) -> bool {
        let mut all = self.iter("");
        self.iter("").map(|it| cost(it.0, it.1)).sum::<usize>() <= MAX_SET_BYTES
            && all.all(|(key, value)| is_label(key, value))
    }

    /// What a card says of this set. An empty one has no hash.
    pub(super) fn hash(&self) -> Option<String> {
        let bytes = serde_json::to_vec(self)
            .ok()
            .filter(|_| !self.0.is_empty())?;
        Some(blake3::hash(&bytes).to_hex()[..16].to_owned())
    }

    /// The value of a label on the host `name`.
    pub(super) fn get<'a>(&'a self, name: &'a str, key: &str) -> Option<&'a str> {
        self.0.get(key).map(|value| value_on(name, value))
    }

    /// The labels of the host `name`.
    pub(super) fn iter<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.0
            .iter()
            .map(move |(key, value)| (key.as_str(), value_on(name, value)))
    }
}

fn value_on<'a>(name: &'a str, value: &'a str) -> &'a str {
    if value == OWN_NAME { name } else { value }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hosts_of_a_pool_share_one_set() {
        let [a, b] = ["a", "b"].map(|name| {
            let labels = [("kubernetes.io/hostname", name), ("worker", "")];
            LabelSet::of(
                name,
                &labels.map(|it| (it.0.to_owned(), it.1.to_owned())).into(),
            )
        });
        assert!(a.is_valid() && a.hash().is_some() && a.hash() == b.hash());
        assert_eq!(a.get("b", "kubernetes.io/hostname"), Some("b"));
        assert_eq!((a.get("b", "worker"), a.get("b", "gpu")), (Some(""), None));
    }

    #[test]
    fn a_set_is_bounded_and_printable() {
        let many = (0..2000).map(|it| (format!("feature.example/{it}"), "true".to_owned()));
        let labels = many
            .chain([("gpu".to_owned(), "h100".to_owned())])
            .collect();
        let set = LabelSet::of("a", &labels);
        assert!(set.is_valid() && set.get("a", "gpu").is_some());
        assert!(!LabelSet(labels).is_valid());
        assert!(!LabelSet([("a".to_owned(), "\u{1b}".to_owned())].into()).is_valid());
    }
}
