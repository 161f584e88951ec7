//! Parses the configuration file setting by setting, because serde stops at the first mistake.

use serde::de::DeserializeOwned;
use toml::Spanned;
use toml::de::{DeString, DeTable, DeValue, Deserializer, Error};

use crate::settings::{GetOptions, NodeArgs, keys};

/// After this many syntax errors the text is taken for something other than TOML.
const MAX_SYNTAX_ERRORS: usize = 20;
/// How many lines before a syntax error are searched for the start of its setting.
const MAX_SETTING_LINES: usize = 100;
/// The largest edit distance at which an unknown key is taken for a misspelling.
const MAX_TYPOS: usize = 2;

/// A line number, and the mistake on that line.
type Mistake = (usize, String);
type Key<'a> = Spanned<DeString<'a>>;

/// Returns the valid settings, and all mistakes in the order of their lines.
pub(super) fn parse(text: &str) -> (NodeArgs, Vec<Mistake>) {
    let (text, mut mistakes) = without_syntax_errors(text);
    let mut table = DeTable::parse(&text).map_or_default(Spanned::into_inner);
    if let Some(DeValue::Table(get)) = table.get_mut("get").map(Spanned::get_mut) {
        mistakes.extend(remove_invalid::<GetOptions>(get, &text));
    }
    mistakes.extend(remove_invalid::<NodeArgs>(&mut table, &text));
    let values = deserialize(table).unwrap_or_else(|error| {
        mistakes.push((line_of(&error, &text), error.message().to_owned()));
        NodeArgs::default()
    });
    mistakes.sort_by_key(|(line, _)| *line);
    (values, mistakes)
}

/// Blanks the lines that are not TOML.
fn without_syntax_errors(text: &str) -> (String, Vec<Mistake>) {
    let mut lines: Vec<&str> = text.split('\n').collect();
    let mut mistakes = Vec::new();
    loop {
        let text = lines.join("\n");
        let error = DeTable::parse(&text).err();
        let Some(error) = error.filter(|_| mistakes.len() < MAX_SYNTAX_ERRORS) else {
            return (text, mistakes);
        };
        // The parser notices an unclosed list or string only in a later line. The setting starts after valid text.
        let noticed = line_of(&error, &text);
        let is_start = |index: &usize| DeTable::parse(&lines[..*index].join("\n")).is_ok();
        let start = (0..noticed).rev().take(MAX_SETTING_LINES).find(is_start);
        let start = start.unwrap_or(noticed - 1);
        let is_next = |line: &&str| {
            line.contains('=')
                || line.starts_with(char::is_alphabetic)
                || line.trim_start().starts_with('[')
        };
        let rest = lines[start + 1..].iter().position(is_next);
        let end = rest.map_or(lines.len(), |rest| start + 1 + rest);
        let line = if noticed <= end { noticed } else { start + 1 };
        mistakes.push((line, describe_syntax(lines[start], &error)));
        lines[start..end].fill("");
    }
}

/// Removes the entries that are not valid fields of a `T`.
fn remove_invalid<T: DeserializeOwned>(table: &mut DeTable<'_>, text: &str) -> Vec<Mistake> {
    let mut mistakes = Vec::new();
    for (key, value) in std::mem::take(table) {
        let errors = errors::<T>(&key, &value);
        for error in &errors {
            mistakes.push((line_of(error, text), describe(key.get_ref(), error)));
        }
        if errors.is_empty() {
            table.insert(key, value);
        }
    }
    mistakes.dedup();
    mistakes
}

/// Returns the errors of one setting. Each item of a list is tried alone.
fn errors<'a, T: DeserializeOwned>(key: &Key<'a>, value: &Spanned<DeValue<'a>>) -> Vec<Error> {
    let error = |part| {
        let entry = (key.clone(), Spanned::new(value.span(), part));
        deserialize::<T>([entry].into_iter().collect()).err()
    };
    match value.get_ref().as_array().filter(|items| !items.is_empty()) {
        Some(items) => items
            .iter()
            .filter_map(|item| error(DeValue::Array([item.clone()].into_iter().collect())))
            .collect(),
        None => error(value.get_ref().clone()).into_iter().collect(),
    }
}

fn deserialize<T: DeserializeOwned>(table: DeTable<'_>) -> Result<T, Error> {
    T::deserialize(Deserializer::from(Spanned::new(0..0, table)))
}

fn line_of(error: &Error, text: &str) -> usize {
    let offset = error.span().map_or(0, |span| span.start);
    text[..text.floor_char_boundary(offset)].split('\n').count()
}

/// Names the key, but not the value, which may be secret.
fn describe_syntax(line: &str, error: &Error) -> String {
    let key = line.trim_start().split(['=', ':', ' ']).next();
    let message = if line.contains(['\u{a0}', '“', '”', '‘', '’']) {
        "replace typographic quotes and no-break spaces with plain ones"
    } else {
        error.message()
    };
    // The line may be a pasted token, or the file one of secrets.
    let is_name = |key: &&str| {
        *key != line.trim()
            && !key
                .chars()
                .skip(1)
                .any(|it| it.is_ascii_digit() || it.is_uppercase())
    };
    key.filter(is_name)
        .map_or_else(|| message.to_owned(), |key| format!("{key}: {message}"))
}

fn describe(key: &str, error: &Error) -> String {
    let message = error.message();
    if !message.starts_with("unknown field") {
        let message = message.replace("a sequence", "a list in [brackets]");
        let message = message.replace("struct NodeKey", "a table [source.NAME]");
        return format!("{key}: {}", without_secret(&message));
    }
    // The message quotes the unknown key, and then the known ones.
    let (table, key) = (key, message.split('`').nth(1).unwrap_or(key));
    let known = message.split('`').skip(3).step_by(2);
    let distances = known.map(|known| (strsim::osa_distance(known, &key.to_lowercase()), known));
    let advice = match distances.min() {
        _ if table == key && keys().iter().any(|known| known == key) => {
            "move it above [get]".to_owned()
        }
        Some((..=MAX_TYPOS, known)) => format!("did you mean `{known}`?"),
        Some(_) | None if table != key => {
            "settings of the node belong above [source.NAME]".to_owned()
        }
        Some(_) | None => "`dfnode run --help` lists the settings".to_owned(),
    };
    format!("unknown key `{key}`; {advice}")
}

/// Cuts a quoted value from a message if it may hold a login.
fn without_secret(message: &str) -> &str {
    match message.split_once('"') {
        Some((reason, value)) if value.contains('@') => reason.trim_end_matches([':', ' ']),
        Some(_) | None => message,
    }
}
