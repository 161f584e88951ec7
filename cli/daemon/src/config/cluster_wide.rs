//! The settings that operators make for the whole cluster. They apply where a host sets nothing itself, or calls its
//! value `overridable`.

use std::time::Duration;

use dfnode_cluster::commands::settings::{AppliedSetting, ClusterSettings, NotAppliedReason};
use dfnode_node::store::Portion;
use toml::{Table, Value};
use tracing_subscriber::filter::LevelFilter;

use super::{SettingOrigin, Settings, overlay, table_of, warnings};
use crate::log;
use crate::settings::{NodeArgs, ReloadScope, keys, keys_with};

/// The thresholds for warnings. A rate limit, cache size or lifetime gets one if it is below its threshold, and the
/// share of the disk to keep free gets one if it reaches its threshold.
const LOW_RATE: u64 = 1_000_000;
const SMALL_CACHE: u64 = 1_000_000_000;
const LARGE_FREE_PERCENT: u8 = 80;
const SHORT_TTL: Duration = Duration::from_mins(10);

/// Checks a setting for the cluster, and fails with a message for the user. Returns the warning about its value.
pub(crate) fn check(key: &str, text: &str) -> Result<Option<String>, String> {
    let value = value_of(key, text)?;
    check_level(key, &value)?;
    Ok(only(key, &value).ok().and_then(risk))
}

/// Refuses a misspelt level for `log-level`.
pub(super) fn check_level(key: &str, value: &Value) -> Result<(), String> {
    // The log filter would take any other word for a module's name, which would silence the log of every host.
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

/// Says how the one value that is set would stall or empty a cluster.
fn risk(values: NodeArgs) -> Option<String> {
    if let Some(rate) = values
        .total_limit
        .or(values.local_limit)
        .or(values.child_limit)
    {
        let bytes = rate.bytes.get();
        let slowness = (bytes < LOW_RATE).then(|| {
            let time = match 1_000_000_000 / bytes / 60 {
                minutes @ ..120 => format!("{minutes} minutes"),
                minutes @ 120..2880 => format!("{} hours", minutes / 60),
                minutes => format!("{} days", minutes / 1440),
            };
            format!(
                "at {bytes} bytes a second, 1 GB takes {time} (100 MB a second is written 100M)"
            )
        });
        return slowness.or(rate.warning);
    }
    if let Some(size) = values.cache_size.filter(|it| it.0 < SMALL_CACHE) {
        return Some(format!(
            "a cache of {} bytes has no room for most images and models, so hosts evict them and cannot share them (50 GB is written 50G)",
            size.0
        ));
    }
    if let Some(Portion::Percent(percent @ LARGE_FREE_PERCENT..)) = values.keep_free {
        return Some(format!(
            "a host empties its cache once other files take {}% of its disk",
            100 - percent
        ));
    }
    if let Some(portion) = values.keep_free.or(values.share_space) {
        return warnings::portion(portion).err();
    }
    let ttl = values.cache_ttl.filter(|it| it.0 < SHORT_TTL)?;
    Some(format!(
        "hosts evict what has been unused for {}, so their caches stay nearly empty (a week is written 7d)",
        humantime::format_duration(ttl.0)
    ))
}

/// Returns settings in which `key` has `value` and nothing else is set.
fn only(key: &str, value: &Value) -> Result<NodeArgs, toml::de::Error> {
    Table::from_iter([(key.to_owned(), value.clone())]).try_into()
}

/// Whether two spellings mean the same value of `key`.
fn is_same(key: &str, one: &Value, other: &Value) -> bool {
    let plain = |value| table_of(&only(key, value).ok()?).ok();
    plain(one) == plain(other)
}

/// Checks that the cluster may set `key`.
pub(crate) fn check_key(key: &str) -> Result<(), String> {
    let allowed = keys_with(ReloadScope::LiveInCluster);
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
    Ok(())
}

fn value_of(key: &str, text: &str) -> Result<Value, String> {
    check_key(key)?;
    read_value(key, text)
}

/// Reads a value that is written as its flag takes it, or in TOML.
pub(super) fn read_value(key: &str, text: &str) -> Result<Value, String> {
    let parse = |value: &Value| only(key, value);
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
    /// Adds the cluster's values for the keys that are unset or overridable. One that this release cannot use becomes a
    /// warning.
    #[must_use]
    pub fn with_cluster(&self, cluster: &ClusterSettings) -> Self {
        let (mut merged, mut taken) = (self.clone(), Table::new());
        let Ok(own) = table_of(&self.values) else {
            return merged;
        };
        for (key, setting) in cluster {
            let fixed = own
                .get(key)
                .filter(|_| !self.values.overridable.contains(key));
            let obstacle = match (value_of(key, &setting.value), fixed) {
                (Ok(value), Some(fixed)) => {
                    (!is_same(key, &value, fixed)).then(|| NotAppliedReason::Own {
                        origin: self.origin(key).to_string(),
                    })
                }
                (Ok(value), None) => {
                    taken.insert(key.clone(), value);
                    merged
                        .origins
                        .insert(key.clone(), SettingOrigin::Cluster(setting.zone.clone()));
                    None
                }
                (Err(why), _) => {
                    merged
                        .warnings
                        .push(format!("ignoring a setting of the cluster: {why}"));
                    Some(NotAppliedReason::Unusable { why })
                }
            };
            let setting = setting.clone();
            merged.followed.push(AppliedSetting { setting, obstacle });
        }
        if !taken.is_empty()
            && let Ok(values) = overlay(own, taken)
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
