//! Reads the file of `dfnode apply`. The keys of a pin stand for flags of `dfnode pin`, whose parser checks them.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, anyhow, bail};
use clap::{Args as _, Command, FromArgMatches as _};
use dfnode_cluster::commands::desired_state::Apply;
use dfnode_daemon::config_check::cluster_setting;
use serde::Deserialize;
use serde_json::Value;

use crate::args::{PinArgs, StartJobArgs, ignore_empty_variables};
use crate::cluster_commands::jobs;
use crate::text_file;

/// The keys of a pin beside `name` and `export`, with their flags.
const FLAGS: [(&str, &str); 13] = [
    ("anonymous", "anonymous"),
    ("endpoint", "endpoint"),
    ("everyZone", "every-zone"),
    ("exclude", "exclude"),
    ("hosts", "hosts"),
    ("include", "include"),
    ("keepAccess", "keep-access"),
    ("labels", "label"),
    ("platforms", "platform"),
    ("recursive", "recursive"),
    ("region", "region"),
    ("revision", "revision"),
    ("zone", "zone"),
];

#[derive(Deserialize)]
#[serde(
    deny_unknown_fields,
    expecting = "a map with the keys owner, pins, blocks and settings"
)]
struct File {
    owner: String,
    #[serde(default)]
    pins: Vec<Pin>,
    #[serde(default)]
    blocks: Vec<Ban>,
    #[serde(default)]
    settings: BTreeMap<String, Value>,
}

#[derive(Deserialize)]
#[serde(expecting = "a pin with keys, such as `name: NAME`")]
struct Pin {
    name: String,
    #[serde(default)]
    export: bool,
    #[serde(flatten)]
    flags: BTreeMap<String, Value>,
}

#[derive(Deserialize)]
#[serde(
    deny_unknown_fields,
    expecting = "a block with keys, such as `name: NAME`"
)]
struct Ban {
    name: String,
    #[serde(default)]
    reason: String,
}

/// Returns the request, and the arguments for each of its pins.
pub(super) fn read(path: &Path) -> anyhow::Result<(Apply, Vec<StartJobArgs>)> {
    parse(&text_file::read(path)?).with_context(|| path.display().to_string())
}

/// The first document with its `<<` keys resolved, if it has any and is valid.
fn merged(yaml: &str) -> Option<yaml_serde::Value> {
    let document = yaml_serde::Deserializer::from_str(yaml).next()?;
    let written = yaml_serde::Value::deserialize(document).ok()?;
    let mut value = written.clone();
    // A merged map may bring a `<<` of its own.
    loop {
        let before = value.clone();
        value.apply_merge().ok()?;
        if value == before {
            return (value != written).then_some(value);
        }
    }
}

fn from_yaml(yaml: &str) -> anyhow::Result<File> {
    let mut documents = yaml_serde::Deserializer::from_str(yaml);
    let first = documents.next().context("the file is empty")?;
    // Only errors that come straight from the text have line numbers.
    let file = merged(yaml).map_or_else(|| File::deserialize(first), File::deserialize)?;
    for document in documents {
        if !Value::deserialize(document)?.is_null() {
            bail!("the file has more than one YAML document; put each in a file of its own");
        }
    }
    for (number, pin) in (1..).zip(&file.pins) {
        if let Some((key, _)) = pin.flags.iter().find(|it| has_lost_text(it.1)) {
            bail!(
                "pin {number}: YAML reads a value of `{key}` as a number or as null; put it in quotes"
            );
        }
    }
    Ok(file)
}

/// Names a special space, a code fence or a tab, of which the parser says nothing that helps.
fn explain(yaml: &str, error: &anyhow::Error) -> Option<anyhow::Error> {
    let is_odd = |it: char| it.is_whitespace() && !it.is_ascii();
    let has_odd_space = |line: &str| {
        line.split(['#', '"', '\''])
            .next()
            .is_some_and(|it| it.contains(is_odd))
    };
    if let Some(index) = yaml.lines().position(has_odd_space) {
        return Some(anyhow!(
            "line {} has a no-break or other special space, as text from a web page does; replace it with an ordinary one",
            index + 1
        ));
    }
    let place = error.downcast_ref::<yaml_serde::Error>()?.location()?;
    let is_fence = |line: &str| {
        ["```", "~~~"]
            .iter()
            .any(|it| line.trim_start().starts_with(it))
    };
    if let Some(index) = yaml.lines().take(place.line()).position(is_fence) {
        return Some(anyhow!(
            "line {} is a Markdown code fence; delete the fences and any text outside them",
            index + 1
        ));
    }
    let line = yaml.lines().nth(place.line().checked_sub(1)?)?;
    (line.chars().nth(place.column().checked_sub(1)?)? == '\t').then(|| {
        anyhow!(
            "line {} has a tab where YAML allows only spaces; replace it with spaces",
            place.line()
        )
    })
}

/// Whether YAML may have changed what the user wrote, as it turns the revision `1.10` into `1.1`.
fn has_lost_text(value: &Value) -> bool {
    let is_lost = |it: &Value| it.is_f64() || it.is_null();
    match value {
        Value::Array(all) => all.iter().any(is_lost),
        Value::Object(all) => all.values().any(is_lost),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => value.is_f64(),
    }
}

fn parse(content: &str) -> anyhow::Result<(Apply, Vec<StartJobArgs>)> {
    // The parser of YAML refuses some JSON, such as escaped surrogate pairs.
    let file: File = if content.trim_start().starts_with('{') {
        serde_json::from_str(content)?
    } else {
        from_yaml(content).map_err(|error| explain(content, &error).unwrap_or(error))?
    };
    let settings = file.settings.into_iter().filter(|it| !it.1.is_null());
    let mut request = Apply {
        owner: file.owner,
        blocks: file
            .blocks
            .into_iter()
            .map(|it| (it.name, it.reason))
            .collect(),
        settings: settings.map(|(key, value)| (key, text(&value))).collect(),
        ..Apply::default()
    };
    let mut all = Vec::new();
    for (number, pin) in (1..).zip(&file.pins) {
        let (hash, args, own) = pin.parse().with_context(|| format!("pin {number}"))?;
        request.pins.push((hash, jobs::request(&args, Some(own))));
        all.push(args);
    }
    request.check(cluster_setting).map_err(|why| anyhow!(why))?;
    Ok((request, all))
}

fn text(value: &Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned)
}

impl Pin {
    /// Returns its hash too. If a release computed another, an upgrade would resolve all names again.
    fn parse(&self) -> anyhow::Result<(String, StartJobArgs, PinArgs)> {
        let mut words = Vec::new();
        for (key, value) in &self.flags {
            let Some((_, flag)) = FLAGS.iter().find(|it| it.0 == key) else {
                bail!(
                    "unknown key `{key}`; a pin has name, export, {}",
                    FLAGS.map(|it| it.0).join(", ")
                );
            };
            match value {
                Value::Null | Value::Bool(false) => {}
                Value::Bool(true) => words.push(format!("--{flag}")),
                Value::Number(_) | Value::String(_) => {
                    words.push(format!("--{flag}={}", text(value)));
                }
                Value::Array(all) => {
                    words.extend(all.iter().map(|it| format!("--{flag}={}", text(it))));
                }
                Value::Object(all) => words.extend(
                    all.iter()
                        .map(|it| format!("--{flag}={}={}", it.0, text(it.1))),
                ),
            }
        }
        words.sort_unstable();
        words.extend(["--".to_owned(), self.name.clone()]);
        let hash = blake3::hash(&serde_json::to_vec(&(self.export, &words))?);
        let parser = PinArgs::augment_args(StartJobArgs::augment_args(Command::new("pin")));
        let parser = ignore_empty_variables(parser);
        let matches = parser
            .no_binary_name(true)
            .try_get_matches_from(words)
            .map_err(|error| {
                let message = error.to_string();
                let line = message.lines().next().unwrap_or_default();
                anyhow!("{}", line.trim_start_matches("error: "))
            })?;
        Ok((
            hash.to_hex()[..16].to_owned(),
            StartJobArgs::from_arg_matches(&matches)?,
            PinArgs {
                export: self.export,
                ..PinArgs::from_arg_matches(&matches)?
            },
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_tabs_and_code_fences() {
        for (yaml, words) in [
            ("owner: a\npins:\n\t- name: x\n", "line 3 has a tab"),
            ("pins:\n- name: x\n\thosts: 2\n", "line 3 has a tab"),
            ("owner:\u{a0}a\npins: []\n", "line 1 has a no-break"),
            (
                "owner: a\npins:\n\u{a0} - name: b\n",
                "line 3 has a no-break",
            ),
            ("```yaml\nowner: a\n```\n", "line 1 is a Markdown code"),
            ("~~~\nowner: a\n~~~\n", "line 1 is a Markdown code"),
            ("owner: a\n```\n", "line 2 is a Markdown code"),
            ("owner: a\npinz: [] #\t```\n", "unknown field `pinz`"),
        ] {
            let error = parse(yaml).map(drop).unwrap_err().to_string();
            assert!(error.contains(words), "{yaml:?}: {error}");
        }
    }

    #[test]
    fn yaml_means_the_same_as_json() {
        let hash = |content: &str| parse(content).map(|it| it.0.pins[0].0.clone());
        let json =
            r#"{"owner": "git", "pins": [{"name": "hf://a/b", "hosts": 2, "revision": "1.10"}]}"#;
        let yaml =
            "owner: git # ours\nblocks:\npins:\n- name: hf://a/b\n  hosts: 2\n  revision: '1.10'\n";
        assert_eq!(hash(yaml).unwrap(), hash(json).unwrap());
        let merging = yaml.replace("hosts: 2", "<<: {<<: {hosts: 2}}") + "---\n";
        assert_eq!(hash(&merging).unwrap(), hash(json).unwrap());
        assert!(hash(&(merging + yaml)).is_err());
        let error = hash(&yaml.replace('\'', "")).unwrap_err();
        assert!(error.to_string().contains("put it in quotes"), "{error}");
    }
}
