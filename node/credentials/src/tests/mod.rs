//! Which URL gets which endpoint and credential. The end-to-end tests have roles and real stores.

mod aws;
mod beside_botocore;

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::time::Duration;

use dfnode_http::Routes;
use dfnode_source::{Auth, Source, SourceConfig};

use super::*;

fn environment(variables: &[(&str, &str)]) -> LookupContext {
    let routes = Arc::new(Routes::new(None, None, Vec::new()));
    let variables = variables
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    LookupContext::of_process(routes, Vec::new()).with_only(variables)
}

fn login(scheme: &str, variables: &[(&str, &str)]) -> Login {
    let login = Login::new(scheme, Options::default(), environment(variables));
    login.unwrap().unwrap()
}

fn key(id: &str, secret: &str, region: Option<&str>) -> Auth {
    Auth::Key {
        id: id.to_owned(),
        secret: secret.to_owned(),
        token: None,
        region: region.map(str::to_owned),
    }
}

#[tokio::test]
async fn a_profile_from_any_editor_is_read() {
    let home = tempfile::tempdir().unwrap();
    fs::create_dir(home.path().join(".aws")).unwrap();
    let write =
        |name: &str, text: &str| fs::write(home.path().join(".aws").join(name), text).unwrap();
    write(
        "config",
        "\u{feff}[profile p]\r\nregion = eu-west-1\r\nendpoint_url = http://m:9000\r\n",
    );
    write(
        "credentials",
        "\u{feff}[p]\r\naws_access_key_id = i\r\naws_secret_access_key = s",
    );
    let login = login(
        "s3",
        &[
            ("HOME", home.path().to_str().unwrap()),
            ("AWS_PROFILE", "p"),
        ],
    );
    let located = login.locate(&"s3://b/k".parse().unwrap());
    assert_eq!(located.query(), Some("endpoint=http%3A%2F%2Fm%3A9000"));
    assert_eq!(
        login.auth(&located, Duration::MAX).await,
        Ok(Some(key("i", "s", Some("eu-west-1"))))
    );
}

#[test]
fn an_endpoint_in_a_url_gets_no_credential() {
    let login = login("hf", &[("HF_TOKEN", "t")]);
    let is_for = |url: &str| login.is_for(&url.parse().unwrap());
    assert!(is_for("hf://o/r/f") && is_for("hf://o/r/f?endpoint=https://huggingface.co/"));
    assert!(!is_for("hf://o/r/f?endpoint=https://other.example"));
    assert!(!is_for(
        "hf://o/r/f?endpoint=huggingface.co&endpoint=other.example"
    ));
}

#[tokio::test]
async fn a_connection_string_names_account_and_key() {
    let text = "AccountName=a;AccountKey=a2V5==;EndpointSuffix=core.example";
    let login = login("abs", &[("AZURE_STORAGE_CONNECTION_STRING", text)]);
    let located = login.locate(&"abs://c/k".parse().unwrap());
    assert_eq!(located.query(), Some("endpoint=a.blob.core.example"));
    assert_eq!(
        login.auth(&located, Duration::MAX).await,
        Ok(Some(key("a", "a2V5==", None)))
    );
}

#[tokio::test]
async fn a_nodes_key_stays_within_its_prefix() {
    let variables = [
        ("AWS_ACCESS_KEY_ID", "i"),
        ("AWS_SECRET_ACCESS_KEY", "s"),
        ("HF_TOKEN", "t"),
    ];
    let node = NodeKeys::new(
        environment(&variables),
        Source::new(&SourceConfig::default()).unwrap(),
    );
    let keys: BTreeMap<String, NodeKey> = serde_json::from_str(
        r#"{"a": {"url": "s3://b/a b", "endpoint": "http://m", "users": ["7"]},
            "b": {"url": "hf://owner", "users": ["*"]},
            "c": {"url": "hdfs://n/data/", "users": ["7"]}}"#,
    )
    .unwrap();
    for (url, uid, has_key) in [
        ("s3://b/a%20b/k", 7, true),
        ("s3://b/a%20b/?endpoint=http://m:80/&region=x", 7, true),
        ("s3://b/a%20b/k", 8, false),
        ("s3://b/a%20bc", 7, false),
        ("s3://b/", 7, false),
        ("s3://b/a%20b/../k", 7, false),
        ("s3://b/a%20b%2F..%2Fk", 7, false),
        ("s3://c/a%20b/k", 7, false),
        ("s3://b/a%20b/k?endpoint=http://other", 7, false),
        ("hf://models/owner/r/f", 8, true),
        ("hf://datasets/owner/r/f", 8, false),
        ("hf://owner/r/f?endpoint=other", 8, false),
        ("webhdfs://n:9870/data/f", 7, true),
        ("hdfs://n:1/data/f", 7, false),
    ] {
        let applied = node
            .apply(&keys, &url.parse().unwrap(), User::Local(uid))
            .await;
        assert_eq!(matches!(applied, Ok((_, Some(_)))), has_key, "{url} {uid}");
    }
}

#[test]
fn a_file_of_variables_may_have_comments() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for (line, value) in [
        ("A=b # note", Some("b")),
        ("export\tA = b#c;d=\t# note", Some("b#c;d=")),
        ("A='b # \"c' # it's", Some("b # \"c")),
        ("A=\"b\";", Some("b")),
        ("A= # none", Some("")),
        ("A=\"b", None),
        ("set A=b", None),
    ] {
        fs::write(&file, line).unwrap();
        let read = environment::read_variables(file.path()).ok();
        assert_eq!(
            read,
            value.map(|it| vec![("A".to_owned(), it.to_owned())]),
            "{line}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_nodes_key_follows_its_profiles_server() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let node = NodeKeys::new(
        environment(&[("AWS_CONFIG_FILE", file.path().to_str().unwrap())]),
        Source::new(&SourceConfig::default()).unwrap(),
    );
    let keys: BTreeMap<String, NodeKey> =
        serde_json::from_str(r#"{"a": {"url": "s3://b", "users": ["*"]}}"#).unwrap();
    for server in ["old.test", "new.test"] {
        fs::write(
            &file,
            format!("[default]\nendpoint_url = http://{server}\n"),
        )
        .unwrap();
        tokio::time::advance(Duration::from_secs(2)).await;
        let (url, _) = node
            .apply(&keys, &"s3://b/k".parse().unwrap(), User::Nobody)
            .await
            .unwrap();
        assert!(url.as_str().contains(server), "{url}");
    }
}
