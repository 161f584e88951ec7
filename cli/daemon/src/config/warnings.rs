//! Warnings about values that are valid, but probably do not mean what the user intended.

use std::env;
use std::path::{Path, PathBuf};

use dfnode_base::redact;
use dfnode_node::store::Portion;

use crate::settings::{NodeArgs, Rate, variable_of};

/// A size or a rate below these numbers of bytes has probably lost its unit.
const TINY_SIZE: u64 = 100_000;
const TINY_RATE: u64 = 1000;

/// A setting's key, and the warning about its value if the value is set.
type Checked = (&'static str, Option<Result<(), String>>);

/// Returns the warnings about a node's flags and variables, and about the values in `file` that they do not override.
pub fn of_node(typed: &NodeArgs, file: Option<&(PathBuf, NodeArgs)>) -> Vec<String> {
    let typed = check(typed);
    let mut warnings = with_origins(&typed);
    if let Some((name, values)) = file {
        let in_file = check(values).into_iter().zip(typed);
        let in_effect = in_file.filter_map(|(value, (_, typed))| typed.is_none().then_some(value));
        let for_get = values.get.iter().flat_map(|get| {
            [
                ("get.cacert", get.cacert.as_deref().map(path)),
                ("get.local-limit", get.local_limit.as_ref().map(rate)),
            ]
        });
        let line = |(key, checked): Checked| {
            Some(format!("{}: {key}: {}", name.display(), checked?.err()?))
        };
        warnings.extend(in_effect.chain(for_get).filter_map(line));
    }
    warnings
}

fn check(values: &NodeArgs) -> [Checked; 12] {
    [
        ("data", values.data.as_deref().map(path)),
        ("extra-socket", values.extra_socket.as_deref().map(path)),
        ("join-file", values.join_file.as_deref().map(path)),
        ("cluster-key", values.cluster_key.as_deref().map(path)),
        ("cacert", values.cacert.as_deref().map(path)),
        ("total-limit", values.total_limit.as_ref().map(rate)),
        ("local-limit", values.local_limit.as_ref().map(rate)),
        ("child-limit", values.child_limit.as_ref().map(rate)),
        ("cache-size", values.cache_size.map(|it| size(it.0))),
        ("keep-free", values.keep_free.map(portion)),
        ("keep-free-in-use", values.keep_free_in_use.map(portion)),
        ("share-space", values.share_space.map(portion)),
    ]
}

/// Prefixes each warning with the variable that holds the quoted value, or else with the flag.
pub fn with_origins(checked: &[Checked]) -> Vec<String> {
    let line = |(key, checked): &Checked| {
        let what = checked.as_ref()?.as_ref().err()?;
        let variable = variable_of(key);
        let holds_it = env::var(&variable).is_ok_and(|value| what.contains(&format!("`{value}`")));
        let origin = if holds_it {
            variable
        } else {
            format!("--{key}")
        };
        Some(format!("{origin}: {what}"))
    };
    checked.iter().filter_map(line).collect()
}

fn rate(rate: &Rate) -> Result<(), String> {
    match rate.bytes.get() {
        bytes @ ..TINY_RATE => Err(format!(
            "`{bytes}` is read as bytes per second; 100 MB a second is written 100M"
        )),
        _ => rate.warning.clone().map_or(Ok(()), Err),
    }
}

fn size(bytes: u64) -> Result<(), String> {
    if (1..TINY_SIZE).contains(&bytes) {
        return Err(format!("`{bytes}` is read as bytes; 50 GB is written 50G"));
    }
    Ok(())
}

pub(super) fn portion(portion: Portion) -> Result<(), String> {
    match portion {
        Portion::Size(bytes) => size(bytes.0).map_err(|what| what + ", and a fifth is written 20%"),
        Portion::Percent(_) => Ok(()),
    }
}

/// Warns about a path with a part that only a shell expands.
pub fn path(path: &Path) -> Result<(), String> {
    let text = path.to_string_lossy();
    let home = text.split_once('/').map_or(&*text, |(first, _)| first);
    // A lone name such as `~notes` is more likely a file than a user's home.
    let is_home = home == "~" || home.starts_with('~') && home != text;
    let variable = text
        .split('/')
        .find(|part| part.starts_with('$') || part.contains("${"));
    let part = is_home.then_some(home).or(variable);
    part.filter(|_| !redact::may_be_secret(path)).map_or(Ok(()), |part| {
        Err(format!("`{text}` is taken literally, because dfnode does not expand `{part}`; write the full path"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forgotten_unit_is_reported() {
        for (text, count) in [
            ("cache-size = 500\nkeep-free = 200\ntotal-limit = 100", 3),
            ("cache-size = 5000000\nkeep-free = 0\nshare-space = '5%'", 0),
        ] {
            let values: NodeArgs = toml::from_str(text).unwrap();
            assert_eq!(of_node(&values, None).len(), count, "{text}");
        }
    }

    #[test]
    fn only_parts_that_shells_expand_are_reported() {
        let warns = |text| path(Path::new(text)).is_err();
        for text in ["~", "~/df", "~me/df", "$HOME/df", "/srv/df-${USER}"] {
            assert!(warns(text), "{text}");
        }
        for text in ["./~/df", "/srv/~me", "~notes", "file~", "a$b", ""] {
            assert!(!warns(text), "{text}");
        }
    }
}
