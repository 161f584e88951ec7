//! `dfnode config print`: renders a valid configuration file, annotated with the origin of each value.

use std::fmt::Write as _;

use toml::{Table, Value};

use crate::args::NodeArgs;
use crate::config::{Origin, Settings, keys, table_of};
use crate::exit::Failure;

/// Values are padded to this width to align the origins.
const VALUE_WIDTH: usize = 44;

/// Renders the resolved settings. Only the path of the cluster key is shown, never the key.
pub(crate) fn render(settings: &Settings, defaults: &NodeArgs) -> Result<String, Failure> {
    let values = table_of(&settings.values)?;
    let defaults = table_of(defaults)?;
    let mut text = String::new();
    if let Some(file) = &settings.file {
        let _ = writeln!(text, "# read from {}", file.display());
    }
    for key in keys() {
        match values.get(&key).map(|value| (value, settings.origin(&key))) {
            Some((value, origin)) => line(&mut text, &key, value, origin),
            None => match defaults.get(&key) {
                Some(value) => line(&mut text, &key, value, &Origin::Default),
                None => {
                    let _ = writeln!(text, "# {key} is not set");
                }
            },
        }
    }
    if let Some(Value::Table(get)) = values.get("get") {
        part(&mut text, get, settings.origin("get"));
    }
    Ok(text)
}

fn part(text: &mut String, values: &Table, origin: &Origin) {
    text.push_str("\n[get]\n");
    for (key, value) in values {
        line(text, key, value, origin);
    }
}

fn line(text: &mut String, key: &str, value: &Value, origin: &Origin) {
    let setting = format!("{key} = {value}");
    let _ = writeln!(text, "{setting:VALUE_WIDTH$} # {origin}");
}
