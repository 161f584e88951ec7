//! Tests of precedence and error messages.

use std::collections::BTreeSet;
use std::fs;

use tempfile::TempDir;

use super::*;

/// Loads the settings of `dfnode run`, with `file` as the configuration file inside the data folder.
pub(crate) fn load(folder: &TempDir, file: &str, words: &[&str]) -> Result<Settings, ExitError> {
    let path = folder.path().join("dfnode.toml");
    fs::write(&path, file)?;
    let path = path.display().to_string();
    let data = folder.path().display().to_string();
    let words = [&["--config", &path, "--data", &data], words].concat();
    Settings::load(Flags::isolated(
        words.into_iter().map(Into::into).collect(),
    )?)
}

pub(crate) fn loaded(file: &str, words: &[&str]) -> Settings {
    load(&TempDir::new().unwrap(), file, words)
        .map_err(|failure| failure.error)
        .unwrap()
}

fn error(file: &str, words: &[&str]) -> String {
    let failure = load(&TempDir::new().unwrap(), file, words)
        .map(drop)
        .unwrap_err();
    assert_eq!(failure.exit, Exit::Usage);
    format!("{:#}", failure.error)
}

#[test]
fn flags_override_the_file() {
    let settings = loaded(
        "zone = 'file'\nleech = true\n",
        &["--zone", "typed", "--log-level", "debug"],
    );
    assert_eq!(settings.values.zone.as_deref(), Some("typed"));
    assert_eq!(
        *settings.origin("zone"),
        SettingOrigin::Flag("--zone".to_owned())
    );
    assert_eq!(settings.values.leech, Some(true));
    assert!(matches!(settings.origin("leech"), SettingOrigin::File(_)));
    assert_eq!(
        *settings.origin("log-level"),
        SettingOrigin::Flag("--log-level".to_owned())
    );
    assert_eq!(*settings.origin("listen"), SettingOrigin::Default);
}

#[test]
fn a_list_flag_replaces_the_configured_list() {
    let settings = loaded("join = ['a', 'b']", &["--join", "c", "--join", "d"]);
    let join: Vec<_> = settings
        .values
        .join
        .iter()
        .map(ToString::to_string)
        .collect();
    assert_eq!(join, ["c", "d"]);
}

#[test]
fn a_switch_can_be_turned_off_again() {
    assert_eq!(
        loaded("open = true", &["--open=false"]).values.open,
        Some(false)
    );
    assert_eq!(
        loaded("open = true", &["--no-mdns"]).values.no_mdns,
        Some(true)
    );
}

#[test]
fn bool_flags_accept_the_common_spellings() {
    for key in ["no-mdns", "open", "leech", "prefetch"] {
        let value = |suffix: &str| {
            let settings = loaded("", &[&format!("--{key}{suffix}")]);
            table_of(&settings.values).unwrap()[key].as_bool()
        };
        for suffix in ["", "=true", "=1", "=yes", "=ON"] {
            assert_eq!(value(suffix), Some(true), "--{key}{suffix}");
        }
        for suffix in ["=false", "=0", "=no", "=off"] {
            assert_eq!(value(suffix), Some(false), "--{key}{suffix}");
        }
    }
}

#[test]
fn released_keys_are_read_and_written() {
    let every = "
        join = ['peer-a', 'peer-b:7000']
        join-file = '/a'
        no-mdns = true
        open = false
        cluster-key = '/k'
        data = '/d'
        listen = '[::]:7000'
        advertise = ['192.0.2.7']
        status = 'off'
        zone = 'z'
        zone-label = 'rack'
        leech = true
        no-compression = true
        standard-tls = true
        total-limit = '40M'
        local-limit = '10M'
        cache-size = '50G'
        keep-free = '20%'
        extra-socket = '/s'
        pod-proxy = '0.0.0.0:65003'
        pod-upstream = ['.example']
        cache-ttl = '30d'
        no-hard-links = true
        drain-timeout = '1m'
        proxy = '127.0.0.1:65001'
        registry = ['registry.example']
        proxy-rule = ['^https?://mirror[.]example/']
        prefetch = true
        hub-upstream = 'https://hub.example'
        hub-upstream-is-mirror = true
        modelscope-upstream = 'https://hub.example'
        modelscope-upstream-is-mirror = true
        store = ['https://store.example']
        packages = true
        outage-pulls = 'all'
        containerd-root = 'off'
        mirror-upstream = 'https://registry.example'
        upstream-proxy = 'http://proxy.example:3128'
        upstream-direct = ['registry.example']
        source-concurrency = 4
        max-age = '30s'
        cacert = '/c'
        parent = ['https://hub.example:65002']
        parent-token-file = '/t'
        child-limit = '9M'
        share-limit = 'size=1G'
        share-space = '30%'
        keep-free-in-use = '16%'
        host-name = 'a'
        label = ['gpu=h100']
        admin-key = ['dfnode_public_0000000000000000000000000000000000000000000000000000000000000000']
        api-upstream = ['r.example']
        status-cert = '/c'
        status-key = '/k'
        log-format = 'json'
        log-level = 'debug'
        shared-mount = ['/mnt/nas']
        same-readers = ['s3://data/set/?endpoint=m']
        [source.models]
        url = 's3://models'
        users = ['root']
        ";
    let (values, mistakes) = parse::parse(every);
    assert_eq!(mistakes, []);
    let keys_of = |table: Table| {
        table
            .into_iter()
            .map(|(key, _)| key)
            .collect::<BTreeSet<_>>()
    };
    assert_eq!(
        keys_of(table_of(&values).unwrap()),
        keys_of(every.parse().unwrap())
    );
}

#[test]
fn get_options_have_their_own_table() {
    let file =
        "[get]\nlocal-limit = '10M'\ntimeout = '5m'\nfilter = 'a&b'\nquiet = true\nlinger = '1m'\n";
    let get = loaded(file, &[]).values.get.unwrap();
    assert_eq!(get.timeout.unwrap().0.as_secs(), 300);
    assert_eq!(get.filter.unwrap().0, ["a", "b"]);
}

#[test]
fn a_typo_in_a_key_of_the_node_is_named() {
    let error = error("[source.a]\nurl = 's3://b'\nuser = ['root']\n", &[]);
    assert!(
        error.contains("unknown key `user`; did you mean `users`?"),
        "{error}"
    );
}

#[test]
fn an_unknown_key_is_refused_with_its_line() {
    let error = error("zone = 'a'\nzoen = 'b'\n", &[]);
    assert!(
        error.contains("line 2") && error.contains("zoen") && error.contains("dfnode.toml"),
        "{error}"
    );
}

#[test]
fn invalid_values_are_reported_with_their_line() {
    for (file, word) in [
        ("\nlisten = 'here'", "line 2"),
        ("cache-size = '10 parsecs'", "parsecs"),
        ("join = ['http://peer-a']", "neither HOST"),
        ("source-concurrency = 0", "line 1"),
        ("leech = 'maybe'", "line 1"),
        ("[get]\ntimeout = 'soon'", "line 2"),
        ("zone\u{a0}= 'a'", "no-break"),
        ("zone: a\njoin: b", "line 2: join"),
        ("= 1", "line 1"),
    ] {
        let error = error(file, &[]);
        assert!(error.contains(word), "{file}: {error}");
    }
}

#[test]
fn a_file_that_was_named_must_be_there() {
    let failure = Settings::of_run(vec!["--config=/nonexistent/dfnode.toml".into()])
        .map(drop)
        .unwrap_err();
    assert!(format!("{:#}", failure.error).contains("/nonexistent/dfnode.toml"));
}
