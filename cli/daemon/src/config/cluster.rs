//! The settings that operators make for the whole cluster. They apply where a host sets nothing itself.

use dfnode_cluster::commands::settings::ClusterSettings;
use toml::{Table, Value};
use tracing_subscriber::filter::LevelFilter;

use super::{Origin, Settings, overlay, table_of};
use crate::log;
use crate::settings::{NodeArgs, Scope, keys, keys_with};

/// Checks a setting for the cluster, and fails with a message for the user.
pub(crate) fn check(key: &str, text: &str) -> Result<(), String> {
    let value = value_of(key, text)?;
    // Any other word counts as a module's name, and would silence all hosts.
    if key == "log-level"
        && let Some(word) = value.as_str()
        && word.chars().all(char::is_alphabetic)
        && word != "dfnode"
        && word.parse::<LevelFilter>().is_err()
    {
        return Err(format!(
            "`{word}` is not a log level; write error, warn, info, debug or trace, or MODULE=LEVEL"
        ));
    }
    Ok(())
}

/// Reads a value that is written as its flag takes it, or in TOML.
fn value_of(key: &str, text: &str) -> Result<Value, String> {
    let allowed = keys_with(Scope::LiveInCluster);
    if !allowed.iter().any(|known| known == key) {
        let why = if keys().iter().any(|known| known == key) {
            "is set only on each host"
        } else {
            "is no setting"
        };
        return Err(format!(
            "{key} {why}; the cluster has {}",
            allowed.join(", ")
        ));
    }
    let parse =
        |value: &Value| Table::from_iter([(key.to_owned(), value.clone())]).try_into::<NodeArgs>();
    let takes_list = parse(&Value::Array(Vec::new())).is_ok();
    let typed = text
        .parse::<Value>()
        .ok()
        .filter(|value| parse(value).is_ok());
    let value = typed.unwrap_or_else(|| match takes_list {
        // A regular expression may hold commas.
        true if key == "proxy-rule" => vec![text].into(),
        true => text.split(',').map(str::trim).collect::<Vec<_>>().into(),
        false => text.into(),
    });
    let values = parse(&value).map_err(|error| format!("{key}: {}", error.message()))?;
    values
        .log_level
        .as_deref()
        .map_or(Ok(()), log::check)
        .map_err(|failure| format!("{:#}", failure.error))?;
    Ok(value)
}

impl Settings {
    /// Adds the cluster's values for the keys that are not set. One that this release cannot use becomes a warning.
    #[must_use]
    pub fn with_cluster(&self, cluster: &ClusterSettings) -> Self {
        let (mut merged, mut lower) = (self.clone(), Table::new());
        let Ok(own) = table_of(&self.values) else {
            return merged;
        };
        for (key, setting) in cluster.iter().filter(|(key, _)| !own.contains_key(*key)) {
            match value_of(key, &setting.value) {
                Ok(value) => {
                    lower.insert(key.clone(), value);
                    merged
                        .origins
                        .insert(key.clone(), Origin::Cluster(setting.zone.clone()));
                }
                Err(why) => merged
                    .warnings
                    .push(format!("ignoring a setting of the cluster: {why}")),
            }
        }
        if !lower.is_empty()
            && let Ok(values) = overlay(lower, own)
        {
            merged.values = values;
        }
        merged
    }
}

#[cfg(test)]
mod tests {
    use dfnode_cluster::commands::settings::SettingView;

    use super::*;
    use crate::config::tests::loaded;

    #[test]
    fn values_are_written_as_for_flags() {
        for (key, text, expected) in [
            ("total-limit", "100M", r#""100M""#),
            ("total-limit", "1000", "1000"),
            ("packages", "true", "true"),
            (
                "registry",
                "a.lan, b.lan:5000",
                r#"["a.lan", "b.lan:5000"]"#,
            ),
            ("proxy-rule", "a{1,2}", r#"["a{1,2}"]"#),
            ("proxy-rule", r#"["a", "b"]"#, r#"["a", "b"]"#),
        ] {
            assert_eq!(value_of(key, text).unwrap().to_string(), expected);
        }
        for (key, text) in [
            ("total-limit", "fast"),
            ("log-level", "a=b=c"),
            ("log-level", "warning"),
            ("hub-upstream", "http://h"),
            ("listen", "[::]:1"),
            ("x", ""),
        ] {
            assert!(check(key, text).is_err(), "{key}");
        }
    }

    #[test]
    fn a_hosts_own_value_wins() {
        let cluster =
            [("max-age", "9s"), ("total-limit", "1K"), ("admin-key", "x")].map(|(key, value)| {
                (
                    key.to_owned(),
                    SettingView {
                        key: key.to_owned(),
                        value: value.to_owned(),
                        zone: Some("z".to_owned()),
                    },
                )
            });
        let settings = loaded("max-age = '5s'", &[]).with_cluster(&cluster.into());
        assert_eq!(settings.values.max_age.unwrap().0.as_secs(), 5);
        assert_eq!(
            settings.values.total_limit.as_ref().unwrap().bytes.get(),
            1000
        );
        assert_eq!(
            settings.origin("total-limit").to_string(),
            "the cluster, for zone z"
        );
        assert!(
            settings
                .warnings
                .concat()
                .contains("admin-key is set only on each host")
        );
    }
}
