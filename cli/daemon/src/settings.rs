//! Which settings there are, and which values they take. `table` has one row for each.

mod bool_flag;
mod folder;
mod get;
mod log;
mod rate;
mod rows;
mod table;
mod values;
mod variables;

pub use folder::FolderOrOff;
pub use get::GetOptions;
pub use log::{LogArgs, LogFormat};
pub use rate::{Rate, bits_warning};
pub use rows::ReloadScope;
pub(crate) use table::DRAIN_TIMEOUT;
pub use table::NodeArgs;
pub use values::{
    AdvertisedAddress, DurationValue, IgnoredQueryParams, JoinAddress, ListenAddrOrOff,
    RemoteFolderUrl, ValueError, filter, wrong,
};
pub use variables::{ignore_empty_variables, variable_error, variable_of};

/// In lists of the keys that a reload applies, the first key of each pair is moved behind the second. `--help` keeps
/// the order of the table.
const LISTED_AFTER: [(&str, &str); 5] = [
    ("child-limit", "local-limit"),
    ("log-level", "outage-pulls"),
    ("shared-mount", "log-level"),
    ("same-readers", "shared-mount"),
    ("source", "same-readers"),
];

/// Returns the keys of all settings in `--help` order.
pub fn keys() -> Vec<String> {
    keys_with(ReloadScope::Restart)
}

/// Returns the keys of the settings whose scope is `least` or wider.
pub fn keys_with(least: ReloadScope) -> Vec<String> {
    let rows = NodeArgs::ROWS.iter().filter(|(_, scope)| *scope >= least);
    let mut keys: Vec<_> = rows.map(|(name, _)| name.replace('_', "-")).collect();
    for (key, after) in LISTED_AFTER {
        let place = |wanted| keys.iter().position(|key| key == wanted);
        if least > ReloadScope::Restart
            && let (Some(from), Some(to)) = (place(key), place(after))
        {
            let key = keys.remove(from);
            keys.insert(to + usize::from(to < from), key);
        }
    }
    keys
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, Command};

    use super::*;

    #[test]
    fn flags_variables_and_keys_share_their_names() {
        let run = LogArgs::augment_args(NodeArgs::augment_args(Command::new("run")));
        let mut flags = Vec::new();
        for argument in run.get_arguments() {
            let flag = argument.get_long().unwrap();
            // The variable of that name holds the key itself, not its file.
            let expected = (flag != "cluster-key").then(|| variable_of(flag));
            assert_eq!(
                argument.get_env().and_then(|it| it.to_str()),
                expected.as_deref()
            );
            flags.extend((flag != "config").then_some(flag));
        }
        flags.push("source");
        assert_eq!(keys(), flags);
    }
}
