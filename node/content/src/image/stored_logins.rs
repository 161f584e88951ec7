//! Finds a user's login for a registry where docker and podman keep it. This runs in the user's own process.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use dfnode_base::text_encoding;
use serde::Deserialize;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;
use tokio::time::timeout;

use super::{DOCKER_HUB, ImageName, RegistryLogin};

const MAX_FILE_BYTES: u64 = 1024 * 1024;
const HELPER_TIMEOUT: Duration = Duration::from_mins(1);
/// The name under which docker stores the login for its hub.
const HUB_SERVER: &str = "https://index.docker.io/v1/";
/// The user with which a helper marks an identity token.
const TOKEN_USER: &str = "<token>";

/// The outcome of the search for an image's login.
#[derive(Debug, Default)]
pub struct LoginSearchResult {
    /// The login, which is anonymous if none was found.
    pub login: RegistryLogin,
    /// The files and helpers that could not be used, each with its cause. A public image needs none of them.
    pub faults: Vec<String>,
    /// Where the login is from, or why there is none, and what to do if the registry refuses.
    pub advice: String,
}

/// Go's programs write `null` for what they lack.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct AuthFile {
    auths: Option<BTreeMap<String, AuthEntry>>,
    cred_helpers: Option<BTreeMap<String, String>>,
    creds_store: Option<String>,
}

#[derive(Deserialize)]
struct AuthEntry {
    auth: Option<String>,
    #[serde(alias = "Username")]
    username: Option<String>,
    #[serde(alias = "Secret")]
    password: Option<String>,
    identitytoken: Option<String>,
    registrytoken: Option<String>,
}

/// The search for one repository's login.
struct LoginSearch {
    registry: String,
    /// `/REPOSITORY/`.
    path: String,
    faults: Vec<String>,
    /// What the places without a login have instead.
    misses: Vec<String>,
}

impl LoginSearchResult {
    /// Takes the login for `image` from the first of the usual files that has one.
    #[dfnode_base::compiled_once]
    pub async fn find(image: &ImageName) -> Self {
        Self::find_in(&usual_files(), image).await
    }

    async fn find_in(files: &[PathBuf], image: &ImageName) -> Self {
        let registry = image.registry();
        let mut search = LoginSearch {
            registry: registry.clone(),
            path: image.folder.replacen("/v2/", "/", 1) + "/",
            faults: Vec::new(),
            misses: Vec::new(),
        };
        for file in files {
            if let Some((login, place)) = search.in_file(file).await {
                return Self {
                    login,
                    faults: search.faults,
                    advice: format!(
                        "check the login from {place}, and its right to read this image"
                    ),
                };
            }
        }
        let mut causes = [&search.faults[..], &search.misses].concat().join("; ");
        if causes.is_empty() {
            let files: Vec<_> = files.iter().map(|it| it.to_string_lossy()).collect();
            causes = format!("none of these files exists: {}", files.join(", "));
        }
        Self {
            login: RegistryLogin::Anonymous,
            faults: search.faults,
            advice: format!(
                "found no login ({causes}); a private image needs `docker login {registry}` by this user"
            ),
        }
    }
}

fn usual_files() -> Vec<PathBuf> {
    let path = |name| {
        std::env::var_os(name)
            .filter(|it| !it.is_empty())
            .map(PathBuf::from)
    };
    let below = |name, rest| Some(path(name)?.join(rest));
    let without_session = format!(
        "/run/containers/{}/auth.json",
        rustix::process::getuid().as_raw()
    );
    let mut files = vec![
        path("REGISTRY_AUTH_FILE"),
        below("DOCKER_CONFIG", "config.json").or_else(|| below("HOME", ".docker/config.json")),
        below("XDG_RUNTIME_DIR", "containers/auth.json").or_else(|| Some(without_session.into())),
        below("XDG_CONFIG_HOME", "containers/auth.json"),
        below("HOME", ".config/containers/auth.json"),
    ];
    files.dedup();
    files.into_iter().flatten().collect()
}

impl LoginSearch {
    fn read(&mut self, file: &Path) -> Option<AuthFile> {
        let name = file.display();
        match std::fs::File::open(file).and_then(|file| text_encoding::read(file, MAX_FILE_BYTES)) {
            Ok(text) if text.trim().is_empty() => self.misses.push(format!("{name} is empty")),
            Ok(text) => match serde_json::from_str(&text) {
                Ok(logins) => return Some(logins),
                // Only this kind of message could quote a password.
                Err(error) if error.is_data() => self.faults.push(format!(
                    "{name}, line {}: this is not the format of docker's login file",
                    error.line()
                )),
                Err(error) => self
                    .faults
                    .push(format!("{name} is not valid JSON: {error}")),
            },
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                self.misses.push(format!("this user may not read {name}"));
            }
            Err(error) => self.faults.push(format!("cannot read {name}: {error}")),
        }
        None
    }

    /// The path of a file's `key`, if that is for this registry.
    fn path_of<'a>(&self, key: &'a str) -> Option<&'a str> {
        let key = key.split_once("://").map_or(key, |(_, rest)| rest);
        let (host, path) = key.split_once('/').unwrap_or((key, ""));
        let host = host.to_ascii_lowercase();
        let is_hub = ["index.docker.io", "registry-1.docker.io"].contains(&&*host);
        let is_same = [&*host, host.trim_end_matches(":443")].contains(&&*self.registry);
        (is_same || is_hub && self.registry == DOCKER_HUB).then(|| path.trim_end_matches('/'))
    }

    /// If `key` covers the repository: how much of its path it names, and whether it is as `docker login` writes it.
    fn closeness(&self, key: &str) -> Option<(usize, bool)> {
        let path = self.path_of(key)?;
        if self.path.starts_with(&format!("/{path}/")) {
            return Some((path.len(), !key.contains("://")));
        }
        // Engines ignore the path of a whole URL.
        (key.contains("://") || ["", "v1", "v2"].contains(&path))
            .then_some((0, key == server_of(&self.registry)))
    }

    /// The login for the longest path, or else the helper's, or else the one for the registry; and where it is from.
    async fn in_file(&mut self, file: &Path) -> Option<(RegistryLogin, String)> {
        let (logins, name) = (self.read(file)?, file.display());
        let (mut found, mut others) = (Vec::new(), Vec::new());
        for (key, stored) in logins.auths.unwrap_or_default() {
            let place = format!("the entry {key} of {name}");
            match (self.closeness(&key), stored.login()) {
                (Some(rank), Ok(login)) => found.extend(login.map(|it| (rank, (it, place)))),
                (Some(_), Err(fault)) => self.faults.push(format!("{place} {fault}")),
                (None, _) => others.extend(self.path_of(&key).is_some().then_some(key)),
            }
        }
        let best = found.into_iter().rev().max_by_key(|(rank, _)| *rank);
        let helpers = logins.cred_helpers.unwrap_or_default().into_iter();
        let helper = helpers
            .filter_map(|(key, it)| Some((self.closeness(&key)?, it)))
            .max()
            .map(|it| it.1);
        if let Some(helper) = helper.or(logins.creds_store).filter(|it| !it.is_empty())
            && best.as_ref().is_none_or(|(rank, _)| rank.0 == 0)
        {
            let program = format!("docker-credential-{helper}");
            match ask_helper(&program, &self.registry).await {
                Ok(Some(login)) => return Some((login, program)),
                Ok(None) => self.misses.push(format!("{program} has none")),
                Err(fault) => self
                    .faults
                    .push(format!("{program}, which {name} names, {fault}")),
            }
        }
        self.misses.push(if others.is_empty() {
            format!("{name} has none for {}", self.registry)
        } else {
            format!("{name} has one only for {}", others.join(", "))
        });
        best.map(|(_, found)| found)
    }
}

impl AuthEntry {
    fn login(self) -> Result<Option<RegistryLogin>, &'static str> {
        let given = |text: Option<String>| text.filter(|it| !it.is_empty());
        if let Some(token) = given(self.identitytoken) {
            return Ok(Some(RegistryLogin::IdentityToken(token)));
        }
        if let Some(token) = given(self.registrytoken) {
            return Ok(Some(RegistryLogin::Header(format!("Bearer {token}"))));
        }
        let (user, password) = match (
            given(self.auth).map(|it| decoded(&it)),
            given(self.password),
        ) {
            (Some(Some(both)), _) => both,
            (_, Some(password)) => (self.username.unwrap_or_default(), password),
            (Some(None), None) => return Err("has an `auth` that is not USER:PASSWORD in base64"),
            (None, None) => return Ok(None),
        };
        Ok(if user == TOKEN_USER {
            Some(RegistryLogin::IdentityToken(password))
        } else {
            (!password.is_empty()).then_some(RegistryLogin::Password(user, password))
        })
    }
}

/// Reads `auth`, also as `echo USER:PASSWORD | base64` writes it.
fn decoded(auth: &str) -> Option<(String, String)> {
    let bytes = STANDARD_NO_PAD
        .decode(auth.replace([' ', '\r', '\n', '='], ""))
        .ok()?;
    let both = text_encoding::decode(&bytes).ok()?;
    let (user, password) = both.trim_end_matches(['\r', '\n']).split_once(':')?;
    Some((user.to_owned(), password.to_owned()))
}

fn server_of(registry: &str) -> &str {
    if registry == DOCKER_HUB {
        HUB_SERVER
    } else {
        registry
    }
}

/// An error ends a sentence about the program.
async fn ask_helper(program: &str, registry: &str) -> Result<Option<RegistryLogin>, String> {
    let server = server_of(registry);
    let asking = async {
        let mut command = Command::new(program);
        command
            .arg("get")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true);
        let mut child = command.spawn()?;
        if let Some(mut input) = child.stdin.take() {
            // A helper need not read it.
            let _ = input.write_all(server.as_bytes()).await;
        }
        child.wait_with_output().await
    };
    let output = timeout(HELPER_TIMEOUT, asking)
        .await
        .unwrap_or_else(|late| Err(late.into()));
    let output = output.map_err(|error| format!("cannot be run: {error}"))?;
    let text = text_encoding::decode(&output.stdout).unwrap_or_default();
    if output.status.success() {
        let stored: AuthEntry = serde_json::from_str(&text).map_err(|_| "gave no login in JSON")?;
        Ok(stored.login()?)
    } else if text.contains("credentials not found") {
        Ok(None)
    } else {
        Err(format!("has failed for {server}"))
    }
}

#[cfg(test)]
mod tests {
    use base64::engine::general_purpose::STANDARD;
    use serde_json::json;

    use super::*;

    async fn find(file: &[u8], image: &str) -> LoginSearchResult {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("config.json");
        std::fs::write(&path, file).unwrap();
        LoginSearchResult::find_in(&[path], &image.parse().unwrap()).await
    }

    #[tokio::test]
    async fn each_repository_gets_only_its_own_login() {
        let auth = |both| json!({"auth": STANDARD.encode(both)});
        let file = json!({"credHelpers": null, "auths": {
            HUB_SERVER: auth("me:a:b"),
            "docker.io/team": auth("hub:1\n"),
            "r.lan:5000": {"username": "you", "password": "c"},
            "https://r.lan:5000/v1/": auth("stale:0"),
            "r.lan:5000/team": auth("team:2"),
            "r.lan:5000/team/app": auth("app:3"),
            "R.lan:443/only/": auth("only:4"),
            "azure.lan": {"auth": STANDARD.encode("0000:"), "identitytoken": "t"},
            "empty.lan": {},
        }});
        let password = |user: &str, it: &str| RegistryLogin::Password(user.into(), it.into());
        let edited = format!("\u{feff}{file:#}\n").replace('\n', "\r\n");
        let wide = edited.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let forms: [Vec<u8>; 3] = [file.to_string().into(), edited.into(), wide];
        for (image, expected) in [
            ("alpine", password("me", "a:b")),
            ("team/app", password("hub", "1")),
            ("r.lan:5000/teams/app", password("you", "c")),
            ("r.lan:5000/team/apps", password("team", "2")),
            ("r.lan:5000/team/app:1", password("app", "3")),
            ("r.lan/only/a", password("only", "4")),
            ("azure.lan/a", RegistryLogin::IdentityToken("t".to_owned())),
            ("r.lan/team/app", RegistryLogin::Anonymous),
            ("empty.lan/a", RegistryLogin::Anonymous),
        ] {
            for form in &forms {
                assert_eq!(find(form, image).await.login, expected, "{image}");
            }
        }
    }

    #[tokio::test]
    async fn advice_names_the_cause_but_no_password() {
        for (file, cause) in [
            (
                &br#"{"auths": {"r.lan": {"auth": "secret"},}}"#[..],
                "trailing comma at line 1",
            ),
            (
                br#"{"auths": {"r.lan": "secret"}}"#,
                "line 1: this is not the format",
            ),
            (
                br#"{"auths": {"r.lan": {"auth": "me:secret"}}}"#,
                "in base64",
            ),
            (
                br#"{"auths": {"r.lan/b": {"password": "secret"}}}"#,
                "only for r.lan/b",
            ),
            (
                br#"{"auths": {"r.lan": {"password": "secret"}}}"#,
                "from the entry r.lan",
            ),
            (br#"{"credsStore": "absent"}"#, "docker-credential-absent"),
            (b"{\"\xfc\": 1}", "save it as UTF-8"),
            (b"{}", "has none for r.lan"),
            (b"\r\n", "is empty"),
        ] {
            let advice = find(file, "r.lan/a").await.advice;
            assert!(
                advice.contains(cause) && advice.contains("config.json"),
                "{advice}"
            );
            assert!(!advice.contains("secret"), "{advice}");
        }
    }
}
