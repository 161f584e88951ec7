//! Parses and edits engines' TOML and JSON files. Errors never quote a line, because it may hold a password.

use std::path::Path;

use serde_json::{Map, Value};
use toml_edit::{DocumentMut, Item, Table, TomlError};

use crate::finding::Finding;

/// Parses TOML, and keeps its comments and layout.
pub(crate) fn toml(path: &Path, text: &str) -> Result<DocumentMut, Finding> {
    text.parse().map_err(|error: TomlError| {
        let start = error.span().map_or(0, |span| span.start);
        let line = text.get(..start).unwrap_or_default().matches('\n').count() + 1;
        invalid(path, &format!("{} at line {line}", error.message()))
    })
}

/// Parses a JSON object. An empty file is an empty object, as it is for docker.
pub(crate) fn json(path: &Path, text: &str) -> Result<Value, Finding> {
    let text = text.trim_start_matches('\u{feff}');
    let fields = if text.trim().is_empty() {
        Ok(Map::new())
    } else {
        serde_json::from_str(text)
    };
    fields
        .map(Value::Object)
        .map_err(|error| invalid(path, &error.to_string()))
}

/// Describes a file that its engine cannot read either.
pub(crate) fn invalid(path: &Path, why: &str) -> Finding {
    Finding::new(
        format!("{} is invalid: {why}", path.display()),
        "correct it first",
    )
}

/// Returns the item under nested keys.
pub(crate) fn get<'a>(item: &'a Item, keys: &[&str]) -> Option<&'a Item> {
    keys.iter().try_fold(item, |item, key| item.get(key))
}

/// Sets a value under nested keys in the file `path`, and creates the missing tables.
pub(crate) fn set(
    path: &Path,
    document: &mut DocumentMut,
    keys: &[&str],
    value: impl Into<toml_edit::Value>,
) -> Result<(), Finding> {
    let mut item = document.as_item_mut();
    for key in keys {
        let mut empty = Table::new();
        empty.set_implicit(true);
        let empty = if item.is_inline_table() {
            empty.into_inline_table().into()
        } else {
            Item::Table(empty)
        };
        let table = item.as_table_like_mut();
        let table = table.ok_or_else(|| invalid(path, &format!("{key} must be in a table")))?;
        item = table.entry(key).or_insert(empty);
    }
    let mut value = value.into();
    if let Some(old) = item.as_value() {
        value.decor_mut().clone_from(old.decor());
    }
    *item = Item::Value(value);
    Ok(())
}

/// Returns a string, or the strings of an array.
pub(crate) fn strings(item: Option<&Item>) -> Vec<&str> {
    let many = item.and_then(Item::as_array).into_iter().flatten();
    many.filter_map(toml_edit::Value::as_str)
        .chain(item.and_then(Item::as_str))
        .collect()
}

/// Returns the entries of a table in the file's order.
pub(crate) fn entries(item: Option<&Item>) -> Vec<(&str, &Item)> {
    let table = item.and_then(Item::as_table_like);
    table.map_or_default(|table| table.iter().collect())
}
