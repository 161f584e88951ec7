//! Gets a key with the token that `aws sso login` has saved.
//!
//! reqsign reads and refreshes that token. It takes a session only from a file, and knows only Amazon's usual servers,
//! so it is given a file with just this profile, and its requests are directed to the configured servers.

use std::collections::HashMap;

use bytes::Bytes;
use hyper::{Request, Response};
use reqsign_aws_v4::{Credential, SSOCredentialProvider};
use reqsign_core::{Env as _, Error, FileRead, HttpSend, ProvideCredential as _, StaticEnv};

use super::config::Config;
use super::ini::Section;
use crate::environment::LookupContext;

/// The name under which reqsign reads the profile.
const PROFILE_FILE: &str = "profile";

#[derive(Debug, Clone)]
struct SsoClient {
    env: LookupContext,
    profile: String,
    /// The server that issues keys.
    portal: String,
    /// The server that refreshes tokens.
    oidc: String,
}

impl Config<'_> {
    pub(super) async fn single_sign_on(
        &self,
        profile: &Section,
    ) -> Result<Option<Credential>, String> {
        let mut all = profile.clone();
        let mut session = String::new();
        if let Some(name) = profile.get("sso_session") {
            let section = self.sso_sessions.get(name);
            for (key, value) in
                section.ok_or("`sso_session` names a section that does not exist")?
            {
                if all
                    .insert(key.clone(), value.clone())
                    .is_some_and(|own| own != *value)
                {
                    return Err(format!("`{key}` differs from that in [sso-session {name}]"));
                }
            }
            session = format!("sso_session = {name}\n[sso-session {name}]\n");
        }
        let get = |key: &str| all.get(key).ok_or_else(|| format!("`{key}` is missing"));
        let (account, role) = (get("sso_account_id")?, get("sso_role_name")?);
        let (region, start) = (get("sso_region")?, get("sso_start_url")?);
        let server = |service, front| {
            self.configured(service)?
                .map_or_else(|| self.usual(front, region), Ok)
        };
        let adapter = SsoClient {
            env: self.env.clone(),
            profile: format!(
                "[default]\nsso_account_id = {account}\nsso_role_name = {role}\n{session}sso_region = {region}\nsso_start_url = {start}\n"
            ),
            portal: server("sso", "portal.sso")?,
            oidc: server("sso_oidc", "oidc")?,
        };
        let variables = StaticEnv {
            home_dir: self.env.home_dir(),
            envs: HashMap::from([("AWS_CONFIG_FILE".to_owned(), PROFILE_FILE.to_owned())]),
        };
        let context = self.env.context().with_env(variables);
        let context = context
            .with_file_read(adapter.clone())
            .with_http_send(adapter);
        let found = SSOCredentialProvider::new()
            .provide_credential(&context)
            .await;
        found.map_err(|error| self.env.explain(&error))
    }
}

impl FileRead for SsoClient {
    async fn file_read(&self, path: &str) -> Result<Vec<u8>, Error> {
        if path == PROFILE_FILE {
            return Ok(self.profile.clone().into_bytes());
        }
        self.env.file_read(path).await
    }
}

impl HttpSend for SsoClient {
    async fn http_send(&self, mut request: Request<Bytes>) -> Result<Response<Bytes>, Error> {
        let path = request.uri().path_and_query().map_or("", |it| it.as_str());
        let server = if path == "/token" {
            &self.oidc
        } else {
            &self.portal
        };
        *request.uri_mut() = format!("{}{path}", server.trim_end_matches('/')).parse()?;
        self.env.http_send(request).await
    }
}
