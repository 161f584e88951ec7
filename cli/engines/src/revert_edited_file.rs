//! Takes setup's changes out of a file that somebody has edited since, and keeps those edits.

use std::path::Path;

use serde_json::Value;
use toml_edit::{Item, TableLike};

use crate::config_formats;
use crate::engine::MARK;
use crate::finding::Finding;

/// Returns `current` without the change from `before` to `after`, or `None` if the file is no longer needed.
pub(crate) fn edited(
    path: &Path,
    before: Option<&str>,
    after: &str,
    current: &str,
) -> Result<Option<String>, Finding> {
    let old = before.unwrap_or_default();
    if current == old {
        return Ok(before.map(str::to_owned));
    }
    let extension = path.extension().unwrap_or_default();
    let is_podmans = extension == "conf" && path.starts_with("/etc/containers");
    let text = if extension == "json" {
        let parse = |text| config_formats::json(path, text);
        let mut current = parse(current)?;
        json(&mut current, &parse(old)?, &parse(after)?);
        format!("{current:#}\n")
    } else if extension == "toml" || is_podmans {
        let parse = |text| config_formats::toml(path, text);
        let (mut current, mut after) = (parse(current)?, parse(after)?);
        // The settings that were added to a new file depend on its version.
        after.remove("version");
        toml(
            current.as_table_mut(),
            Some(parse(old)?.as_item()),
            after.as_table(),
        );
        current.to_string().replace(&format!("{MARK}\n"), "")
    } else if extension == "crt" || after.starts_with("#!") {
        return Ok(before.map(str::to_owned));
    } else {
        let is_added = |line: &str| {
            let is_in = |text: &str| text.lines().any(|other| other == line.trim_end());
            !line.starts_with('[') && is_in(after) && !is_in(old)
        };
        current
            .split_inclusive('\n')
            .filter(|line| !is_added(line))
            .collect()
    };
    Ok((before.is_some() || !text.trim().is_empty()).then_some(text))
}

fn json(current: &mut Value, before: &Value, after: &Value) {
    match (current, after) {
        (current, _) if current == after && !before.is_null() => *current = before.clone(),
        (Value::Array(items), Value::Array(written)) => {
            let was_there = |item: &Value| before.as_array().is_some_and(|old| old.contains(item));
            items.retain(|item| was_there(item) || !written.contains(item));
        }
        (Value::Object(fields), Value::Object(written)) => {
            for (key, after) in written {
                if before.get(key).is_none() && fields.get(key) == Some(after) {
                    fields.remove(key);
                } else if let Some(field) = fields.get_mut(key) {
                    json(field, &before[key], after);
                }
            }
        }
        _ => {}
    }
}

fn toml(current: &mut dyn TableLike, before: Option<&Item>, after: &dyn TableLike) {
    for (key, written) in after.iter() {
        let old = before.and_then(|before| before.get(key));
        let Some(item) = current.get_mut(key) else {
            continue;
        };
        let is_spent = if let (Some(table), Some(written)) =
            (item.as_table_like_mut(), written.as_table_like())
        {
            toml(table, old, written);
            table.is_empty()
        } else if is_same(item, written) {
            if let Some(old) = old.filter(|old| !is_same(old, written)) {
                *item = old.clone();
            }
            true
        } else if let Some(items) = item.as_array_mut() {
            let (old, written) = (
                config_formats::strings(old),
                config_formats::strings(Some(written)),
            );
            items.retain(|item| {
                item.as_str()
                    .is_none_or(|item| old.contains(&item) || !written.contains(&item))
            });
            false
        } else {
            false
        };
        if is_spent && old.is_none() {
            current.remove(key);
        }
    }
}

/// Whether two values are equal, however they are formatted.
fn is_same(one: &Item, other: &Item) -> bool {
    let value = |item: &Item| format!("value = {item}").parse::<toml::Table>().ok();
    value(one) == value(other)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reverted(name: &str, before: &str, after: &str, current: &str) -> String {
        edited(Path::new(name), Some(before), after, current)
            .unwrap()
            .unwrap()
    }

    #[test]
    fn later_toml_edits_stay() {
        let before = "[a]\npath = ''\nlist = ['x']\n";
        let after = "[a]\npath = '/p'\nlist = ['x', 'node']\n[b]\nours = 1\n[c]\nours = 1\n";
        let current = "# why\n[a]\npath = \"/p\"\nlist = ['x', 'node', 'y']\n[b]\nours = 1\n[c]\nours = 1\nnew = 2\n";
        let expected = "# why\n[a]\npath = ''\nlist = ['x', 'y']\n[c]\nnew = 2\n";
        assert_eq!(reverted("a.toml", before, after, current), expected);
    }

    #[test]
    fn later_json_edits_stay() {
        let after = r#"{"a": ["node"], "b": {"proxy": "node", "ours": 1}}"#;
        let current = r#"{"a": ["node", "x"], "b": {"proxy": "node", "ours": 1, "new": 2}}"#;
        let text = reverted("a.json", r#"{"b": {"proxy": "corp"}}"#, after, current);
        let expected = serde_json::json!({"a": ["x"], "b": {"proxy": "corp", "new": 2}});
        assert_eq!(text.parse::<Value>().unwrap(), expected);
    }

    #[test]
    fn later_lines_stay() {
        assert_eq!(
            reverted("docker", "A=1\n", "A=1\nP=node\n", "A=2\nP=node\nB=3\n"),
            "A=2\nB=3\n"
        );
    }
}
