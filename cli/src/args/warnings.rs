//! Warnings about arguments of `get` that are valid, but probably do not mean what the user intended.

use std::env;
use std::path::{Path, PathBuf};

use dfnode_daemon::config::read_valid;
use dfnode_daemon::config::warnings::{of_node, path, with_origins};
use dfnode_daemon::settings::{NodeArgs, variable_of};

use super::GetArgs;

/// Returns the warnings about a download and the node that it may start, unless only errors are wanted.
pub(crate) fn of_get(args: &GetArgs) -> Vec<String> {
    let named = args.node.config.as_deref();
    // A pipe can be read only once, and the download needs it.
    let file = named
        .is_none_or(Path::is_file)
        .then(|| read_valid(named, &mut Vec::new()))
        .flatten();
    let in_file = file
        .as_ref()
        .and_then(|(_, values)| values.get.as_ref()?.quiet);
    if args.options.quiet.or(in_file) == Some(true) {
        return Vec::new();
    }
    let variable = |key| {
        env::var(variable_of(key))
            .ok()
            .filter(|value| !value.is_empty())
    };
    let node = NodeArgs {
        data: args
            .node
            .data
            .clone()
            .or_else(|| variable("data").map(PathBuf::from)),
        join_file: variable("join-file").map(PathBuf::from),
        cluster_key: args.node.cluster_key.clone(),
        cacert: args.options.cacert.clone(),
        total_limit: variable("total-limit").and_then(|text| text.parse().ok()),
        cache_size: variable("cache-size").and_then(|text| text.parse().ok()),
        local_limit: args.options.local_limit.clone(),
        ..NodeArgs::default()
    };
    let mut own = vec![
        ("output", args.output.as_deref().map(path)),
        ("netrc-file", args.netrc.netrc_file.as_deref().map(path)),
        (
            "digest-from",
            args.digest_from.as_deref().map(Path::new).map(path),
        ),
    ];
    let header_files = args.header.iter().filter_map(|word| word.strip_prefix('@'));
    own.extend(header_files.map(|file| ("header", Some(path(Path::new(file))))));
    [with_origins(&own), of_node(&node, file.as_ref())].concat()
}
