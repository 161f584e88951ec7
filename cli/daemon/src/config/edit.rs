//! Changes settings in the text of a configuration file, and keeps its other lines and its comments.

use std::path::{Path, PathBuf};

use dfnode_gossip::Zone;
use toml_edit::{DocumentMut, Item, Table, TableLike, Value};

use super::cluster_wide::{check, check_level, read_value};
use super::parse::parse;
use super::warnings;
use crate::settings::{NodeArgs, keys};

/// The deepest keys are those like `source.NAME.url`.
const MAX_KEY_PARTS: usize = 3;

/// A changed configuration file.
#[derive(Debug)]
pub struct Edited {
    /// Its new text.
    pub text: String,
    /// What the user should know about it.
    pub warnings: Vec<String>,
}

/// Gives each key its value in the `text` of `file`, or removes a key that has none. Fails if that adds a mistake.
pub fn edit(file: &Path, text: &str, changes: &[(&str, Option<&str>)]) -> Result<Edited, String> {
    let (_, known) = parse(text);
    let describe =
        |(line, what): &(usize, String)| format!("{}, line {line}: {what}", file.display());
    let Ok(mut document) = text.parse::<DocumentMut>() else {
        let lines: Vec<_> = known.iter().map(describe).collect();
        return Err(format!("correct the file first:\n{}", lines.join("\n")));
    };
    // The comments of a file without settings would otherwise end up below the new ones.
    let mut edited = String::new();
    if document.as_table().is_empty() {
        edited.extend(text.lines().flat_map(|line| [line, "\n"]));
        document = DocumentMut::new();
    }
    let mut notes = Vec::new();
    for &(key, value) in changes {
        notes.extend(change(document.as_table_mut(), key, value, &mut edited)?);
        notes.extend(value.and_then(|it| doubt(key, it)));
    }
    edited.push_str(&document.to_string());
    let (values, mistakes) = parse(&edited);
    for mistake in &mistakes {
        if known.iter().all(|old| old.1 != mistake.1) {
            return Err(mistake.1.clone());
        }
        notes.push(describe(mistake));
    }
    let read = (file.to_owned(), values);
    notes.extend(warnings::of_node(&NodeArgs::default(), Some(&read)));
    Ok(Edited {
        text: edited,
        warnings: notes,
    })
}

/// Warns of a short lifetime, and of a missing file. The path is not quoted, because it may be a pasted secret.
fn doubt(key: &str, text: &str) -> Option<String> {
    match key {
        "cache-ttl" => check(key, text).ok()?.map(|risk| format!("{key}: {risk}")),
        "cluster-key" | "cacert" | "get.cacert" | "join-file" | "status-cert" | "status-key"
        | "parent-token-file" => {
            let path = PathBuf::from(value_of(key, text).ok()?.as_str()?);
            matches!(path.try_exists(), Ok(false)).then(|| format!("{key} names a file that does not exist; create it, then run `dfnode config check`"))
        }
        _ => None,
    }
}

/// Returns a warning if a list loses items. The comments above a removed key are added to `comments`.
fn change(
    root: &mut Table,
    key: &str,
    text: Option<&str>,
    comments: &mut String,
) -> Result<Option<String>, String> {
    let unknown = || format!("`{key}` is no setting; `dfnode run --help` lists the settings");
    let mut path: Vec<_> = key.splitn(MAX_KEY_PARTS, '.').collect();
    let is_known = path[0] == "get" || is_setting(path[0]);
    let name = path.pop().unwrap_or_default();
    let mut table: &mut dyn TableLike = root;
    for part in path {
        let mut empty = Table::new();
        empty.set_implicit(true);
        let inner = table.entry(part).or_insert(Item::Table(empty));
        table = inner.as_table_like_mut().ok_or_else(unknown)?;
    }
    let Some(text) = text else {
        // The parser counts the comments above a line as a part of its key.
        let above = table
            .key(name)
            .and_then(|it| it.leaf_decor().prefix()?.as_str());
        comments.push_str(above.filter(|it| it.contains('#')).unwrap_or_default());
        let is_removed = table.remove(name).is_some();
        return (is_removed || is_known).then_some(None).ok_or_else(unknown);
    };
    let mut new = value_of(key, text)?;
    let Some(old) = table.get_mut(name).and_then(Item::as_value_mut) else {
        table.insert(name, Item::Value(new));
        return Ok(None);
    };
    let (mut lost, kept) = (items(old), items(&new));
    lost.retain(|item| !kept.contains(item));
    let warning = (!lost.is_empty()).then(|| format!("{key} no longer has {}", lost.join(", ")));
    new.decor_mut().clone_from(old.decor());
    *old = new;
    Ok(warning)
}

fn is_setting(key: &str) -> bool {
    keys().iter().any(|known| known == key)
}

fn items(value: &Value) -> Vec<String> {
    let items = value.as_array().into_iter().flatten();
    items.filter_map(Value::as_str).map(str::to_owned).collect()
}

fn value_of(key: &str, text: &str) -> Result<Value, String> {
    if is_setting(key) {
        let value = read_value(key, text)?;
        check_level(key, &value)?;
        if let Some(zone) = value.as_str().filter(|_| key == "zone") {
            Zone::try_new(zone).map_err(|error| format!("zone: {error}"))?;
        }
        let parsed = value.to_string().parse::<Value>();
        return parsed.map_err(|error| format!("{key}: {}", error.message()));
    }
    // The tables have only lists, switches and texts. They are checked with the whole file.
    let typed = text.parse::<Value>().ok();
    let typed = typed.filter(|it| it.is_array() || it.is_bool() || it.is_str());
    Ok(typed.unwrap_or_else(|| text.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edited(text: &str, words: &str) -> Result<String, String> {
        let changes: Vec<_> = words
            .split(' ')
            .map(|word| {
                word.split_once('=')
                    .map_or((word, None), |(key, value)| (key, Some(value)))
            })
            .collect();
        edit(Path::new("file"), text, &changes).map(|it| it.text)
    }

    #[test]
    fn a_repeated_change_gives_the_same_file() {
        for (before, words, after) in [
            ("# top", "join=a,b", "# top\njoin = [\"a\", \"b\"]\n"),
            ("[get]\n", "leech=true", "leech = true\n[get]\n"),
            ("# a\nzone = 'x' # b\n", "zone=7", "# a\nzone = \"7\" # b\n"),
            ("# top\nzone = 'x'\n[get]\n", "zone", "# top\n[get]\n"),
            ("", "get.timeout=90", "[get]\ntimeout = \"90\"\n"),
            ("", "source.absent", ""),
        ] {
            assert_eq!(edited(before, words).unwrap(), after);
            assert_eq!(edited(after, words).unwrap(), after);
        }
    }

    #[test]
    fn a_change_that_adds_a_mistake_is_refused() {
        for words in ["jion=a", "jion", "join=a:b", "get.x=1", "log-level=lod"] {
            assert!(edited("", words).is_err(), "{words}");
        }
        assert!(edited("zone = ", "join=a").is_err());
        assert_eq!(edited("jion = 1\n", "jion").unwrap(), "");
    }
}
