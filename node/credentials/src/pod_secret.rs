//! The server and the credential that a pod's Secret names.
//!
//! The author of a Secret has no rights on the host. So only literal values count, and no file, program, role or variable
//! of this process is used.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dfnode_http::Routes;
use dfnode_source::{Auth, is_web};
use url::Url;

use crate::environment::LookupContext;
use crate::login::{Login, Options};
use crate::providers::{AzureSettings, bearer, key, query};

/// The keys that select a server.
const SERVER_KEYS: &str = "AWS_ENDPOINT_URL AWS_ENDPOINT_URL_S3 AWS_REGION AWS_DEFAULT_REGION STORAGE_EMULATOR_HOST \
    AZURE_STORAGE_CONNECTION_STRING AZURE_STORAGE_ACCOUNT AZURE_STORAGE_ACCOUNT_NAME AZURE_STORAGE_SERVICE_ENDPOINT \
    OSS_ENDPOINT OSS_REGION COS_ENDPOINT TENCENTCLOUD_REGION OBS_ENDPOINT HF_ENDPOINT MODELSCOPE_ENDPOINT";

/// The keys of a store's id, secret and session token.
#[rustfmt::skip]
const SIGNING_KEYS: [(&str, [&str; 3]); 4] = [
    ("s3", ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"]),
    ("oss", ["OSS_ACCESS_KEY_ID", "OSS_ACCESS_KEY_SECRET", "OSS_SESSION_TOKEN"]),
    ("cos", ["TENCENTCLOUD_SECRET_ID", "TENCENTCLOUD_SECRET_KEY", "TENCENTCLOUD_TOKEN"]),
    ("obs", ["OBS_ACCESS_KEY_ID", "OBS_SECRET_ACCESS_KEY", "OBS_SECURITY_TOKEN"]),
];

/// Returns `url` with the server that `secret` names, and the credential for it. Other keys are ignored.
///
/// # Errors
/// With a message for the user, if the server or region is malformed.
#[dfnode_base::compiled_once]
pub async fn apply_secret(
    url: &Url,
    secret: &BTreeMap<String, String>,
) -> Result<(Url, Option<Auth>), String> {
    // A value that was made from a file ends in a newline.
    let values = secret.iter().map(|(name, value)| {
        let value = value.trim_end_matches(['\r', '\n']);
        (name.clone(), value.to_owned())
    });
    let routes = Arc::new(Routes::new(None, None, Vec::new()));
    let all = LookupContext::of_process(routes, Vec::new()).with_only(values.clone());
    let (auth, _) = credential(url, &all);
    let no_files = ["AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"];
    let servers = values
        .filter(|(name, _)| SERVER_KEYS.split(' ').any(|it| it == name))
        .chain(no_files.map(|name| (name.to_owned(), String::new())));
    let options = Options {
        anonymous: true,
        auth: auth.clone(),
        ..Options::default()
    };
    match Login::new(url.scheme(), options, all.with_only(servers))? {
        Some(login) => Ok((login.locate(url), login.auth(url, Duration::MAX).await?)),
        None => Ok((url.clone(), auth)),
    }
}

/// Names the keys that a Secret needs for `url`.
pub fn secret_keys(url: &Url) -> String {
    let routes = Arc::new(Routes::new(None, None, Vec::new()));
    credential(
        url,
        &LookupContext::of_process(routes, Vec::new()).with_only([]),
    )
    .1
}

/// The credential in `secret`, and the usual keys for one.
fn credential(url: &Url, secret: &LookupContext) -> (Option<Auth>, String) {
    let get = |name: &str| secret.get(&[name]);
    if let Some((_, [id, hidden, token])) = SIGNING_KEYS.iter().find(|it| it.0 == url.scheme()) {
        let auth = get(id).zip(get(hidden));
        let auth = auth.map(|(id, hidden)| key(id, hidden, get(token)));
        return (auth, format!("{id} and {hidden}"));
    }
    let token = |names: &[&'static str]| (bearer(secret.get(names)), names[0]);
    let (auth, keys) = match url.scheme() {
        "hf" => token(&["HF_TOKEN", "HUGGING_FACE_HUB_TOKEN", "token"]),
        "modelscope" => token(&["MODELSCOPE_API_TOKEN", "token"]),
        "gs" => token(&["GOOGLE_OAUTH_ACCESS_TOKEN", "token"]),
        "abs" => (
            AzureSettings::of(secret).auth(),
            "AZURE_STORAGE_CONNECTION_STRING",
        ),
        "hdfs" | "webhdfs" | "swebhdfs" => {
            let user = get("HADOOP_USER_NAME").map(|it| query("user.name", &it));
            let token = get("HDFS_DELEGATION_TOKEN").map(|it| query("delegation", &it));
            (token.or(user), "HADOOP_USER_NAME or HDFS_DELEGATION_TOKEN")
        }
        _ => {
            let password = get("password").unwrap_or_default();
            let basic = get("username").map(|user| Auth::Basic { user, password });
            let auth = bearer(get("token")).or(basic).filter(|_| is_web(url));
            (auth, "`token`, or `username` and `password`")
        }
    };
    (auth, keys.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn applied(url: &str, secret: &[(&str, &str)]) -> (String, Option<Auth>) {
        let secret = secret.iter().map(|it| (it.0.to_owned(), it.1.to_owned()));
        let (url, secret) = (url.parse().unwrap(), secret.collect());
        let (url, auth) = apply_secret(&url, &secret).await.unwrap();
        (url.to_string(), auth)
    }

    #[tokio::test]
    async fn a_secret_gives_server_and_credential() {
        let secret = [
            ("AWS_ACCESS_KEY_ID", "id\n"),
            ("AWS_SECRET_ACCESS_KEY", "secret\r\n"),
            ("AWS_ENDPOINT_URL", "store.test"),
            ("HF_TOKEN", "token"),
        ];
        let (url, auth) = applied("s3://b/a", &secret).await;
        assert_eq!(url, "s3://b/a?endpoint=store.test");
        assert_eq!(auth, Some(key("id".into(), "secret".into(), None)));
        assert_eq!(applied("https://web.test/a", &secret).await.1, None);
    }

    #[tokio::test]
    async fn a_secret_cannot_name_the_hosts_files() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let profile = "[default]\naws_access_key_id=a\naws_secret_access_key=b\nregion=c\n";
        std::fs::write(&file, profile).unwrap();
        let names = [
            "AWS_CONFIG_FILE",
            "AWS_SHARED_CREDENTIALS_FILE",
            "HF_TOKEN_PATH",
            "GOOGLE_APPLICATION_CREDENTIALS",
        ];
        let secret = names.map(|name| (name, file.path().to_str().unwrap()));
        for url in ["s3://b/a", "hf://o/m", "gs://b/a", "hdfs://h.test/a"] {
            assert_eq!(applied(url, &secret).await, (url.to_owned(), None));
        }
    }
}
