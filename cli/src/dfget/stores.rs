//! Dragonfly's flags for object stores, hubs and HDFS.

use dfnode_node::get::Auth;
use url::Url;
use url::form_urlencoded::Serializer;

use super::command_line::CommandLine;
use super::flags::FLAGS;
use crate::args::RemoteStoreArgs;
use crate::exit::ExitError;

/// The beginnings of those flags, and the schemes that each is for.
const KINDS: [(&str, &[&str]); 4] = [
    ("--storage-", &["s3", "gs", "abs", "oss", "cos", "obs"]),
    ("--hf-", &["hf"]),
    ("--ms-", &["modelscope"]),
    ("--hdfs-", &["hdfs", "webhdfs", "swebhdfs"]),
];

/// Translates the flags that are for the scheme of `url`.
pub(super) fn arguments(line: &CommandLine, url: &Url) -> Result<RemoteStoreArgs, ExitError> {
    let get = |flags: &[&'static str]| {
        let mut own = flags.iter().filter(|flag| is_for(flag, url) == Some(true));
        own.find_map(|flag| line.last(flag)).map(str::to_owned)
    };
    let key = match (
        get(&["--storage-access-key-id"]),
        get(&["--storage-access-key-secret"]),
    ) {
        (Some(id), Some(secret)) => Some(Auth::Key {
            id,
            secret,
            token: get(&["--storage-session-token"]),
            region: None,
        }),
        (None, None) => None,
        _ => {
            return Err(ExitError::usage(
                "give both --storage-access-key-id and --storage-access-key-secret",
            ));
        }
    };
    let bearer = get(&["--hf-token", "--ms-token"]).map(|token| Auth::Bearer { token });
    let delegation = get(&["--hdfs-delegation-token"]).map(|token| Auth::Query {
        parameters: Serializer::new(String::new())
            .append_pair("delegation", &token)
            .finish(),
    });
    // Azure's key id is the account, which implies the endpoint.
    let account = get(&["--storage-access-key-id"]).filter(|_| url.scheme() == "abs");
    let of_account = account.map(|account| format!("{account}.blob.core.windows.net"));
    Ok(RemoteStoreArgs {
        endpoint: get(&["--storage-endpoint", "--hf-base-url", "--ms-base-url"]).or(of_account),
        region: get(&["--storage-region"]),
        revision: get(&["--hf-revision", "--ms-revision"]),
        auth: key.or(bearer).or(delegation),
        key_file: get(&["--storage-credential-path"]),
        ..RemoteStoreArgs::default()
    })
}

/// Whether `flag` is for the scheme of `url`. `None` if it is not one of these flags.
fn is_for(flag: &str, url: &Url) -> Option<bool> {
    let (_, schemes) = KINDS.iter().find(|(start, _)| flag.starts_with(start))?;
    Some(schemes.contains(&url.scheme()))
}

/// The lines for stderr about flags that are for another scheme.
pub(super) fn notes(line: &CommandLine, url: &Url) -> Vec<String> {
    let used = FLAGS
        .iter()
        .filter(|flag| matches!(flag.meaning, super::flags::FlagEffect::Used(_)));
    let names = used.filter_map(|flag| flag.names.split(' ').next());
    let others = names.filter(|flag| is_for(flag, url) == Some(false) && line.last(flag).is_some());
    others
        .map(|flag| format!("ignoring {flag}: not used for {}:// URLs", url.scheme()))
        .collect()
}
