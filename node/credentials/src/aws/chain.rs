//! Chooses the source of the key in botocore's order. A source that is configured and fails ends the search.
//!
//! The order is: the variables, `role_arn` with a source, web identity, SSO, a key in `~/.aws/credentials`,
//! `credential_process`, a key in `~/.aws/config`, the files of older tools, a container's role, and the host's role.

use reqsign_aws_v4::{Credential, ECSCredentialProvider, IMDSv2CredentialProvider};
use reqsign_core::ProvideCredential as _;

use super::config::{Config, read_sections};
use super::ini::Section;
use super::process;
use crate::environment;

const ID: &str = "aws_access_key_id";
const SECRET: &str = "aws_secret_access_key";
const TOKEN_FILE: &str = "web_identity_token_file";
/// How to use a login that only AWS's command line can perform.
const EXPORT: &str = "run `eval \"$(aws configure export-credentials --format env)\"` first";

/// `None` if a source is not configured.
type Lookup = Result<Option<Credential>, String>;

/// Returns from the function if a source has a key or fails.
macro_rules! or_next {
    ($lookup:expr) => {
        if let Some(key) = $lookup? {
            return Ok(Some(key));
        }
    };
}

impl Config<'_> {
    pub(crate) async fn credential(&self) -> Lookup {
        or_next!(self.of_variables());
        if is_role(&self.chosen) {
            return Box::pin(self.of_roles()).await.map(Some);
        }
        let mut profile = self.chosen.clone();
        for key in [TOKEN_FILE, "role_arn", "role_session_name"] {
            let value = self
                .env
                .even_if_empty(&format!("AWS_{}", key.to_ascii_uppercase()));
            profile.extend(value.map(|value| (key.to_owned(), value.to_owned())));
        }
        or_next!(Box::pin(self.of_profile(&self.name, &profile)).await);
        or_next!(self.of_old_files());
        or_next!(self.of_container().await);
        if !self.options.instance_metadata {
            return Ok(None);
        }
        // A host without a role can still read public buckets.
        self.of_instance().await.or_else(|why| {
            self.env.note_trouble(why);
            Ok(None)
        })
    }

    fn of_variables(&self) -> Lookup {
        let Some(id) = self.env.get(&["AWS_ACCESS_KEY_ID"]) else {
            return Ok(None);
        };
        let secret = self.env.get(&["AWS_SECRET_ACCESS_KEY"]);
        Ok(Some(Credential {
            access_key_id: id,
            secret_access_key: secret
                .ok_or("AWS_ACCESS_KEY_ID is set, but AWS_SECRET_ACCESS_KEY is not")?,
            session_token: self.env.get(&["AWS_SECURITY_TOKEN", "AWS_SESSION_TOKEN"]),
            expires_in: None,
        }))
    }

    /// Follows `source_profile` to a key, and assumes each role on the way back.
    async fn of_roles(&self) -> Result<Credential, String> {
        let mut roles = Vec::new();
        let (mut name, mut profile) = (self.name.clone(), self.chosen.clone());
        let mut key = loop {
            let wrong = |what: &str| format!("the profile `{name}` {what}");
            if profile.contains_key("mfa_serial") {
                return Err(wrong(&format!(
                    "has `mfa_serial`, and dfnode cannot ask for a code; {EXPORT}"
                )));
            }
            check_lines(&name, &profile)?;
            roles.push((name.clone(), profile.clone()));
            let next = match (
                profile.get("source_profile"),
                profile.get("credential_source"),
            ) {
                (Some(next), None) => next.clone(),
                (None, Some(source)) => {
                    let found = match source.as_str() {
                        "Environment" => self.of_variables()?,
                        "EcsContainer" => self.of_container().await?,
                        "Ec2InstanceMetadata" => self.of_instance().await?,
                        _ => {
                            return Err(wrong(
                                "needs Environment, EcsContainer or Ec2InstanceMetadata as its `credential_source`",
                            ));
                        }
                    };
                    break found
                        .ok_or_else(|| wrong("has a `credential_source` that gives no key"))?;
                }
                _ => {
                    return Err(wrong(
                        "has `role_arn`, and needs exactly one of `source_profile` and `credential_source`",
                    ));
                }
            };
            profile = self
                .profile(&next)
                .ok_or_else(|| wrong("has a `source_profile` that does not exist"))?;
            let has_key = profile.contains_key(ID) || profile.contains_key(SECRET);
            if roles.iter().any(|it| it.0 == next) && !(next == name && has_key) {
                return Err(wrong("has a `source_profile` that leads back to it"));
            }
            if has_key || !is_role(&profile) {
                let found = self.of_profile(&next, &profile).await?;
                break found.ok_or_else(|| wrong("has a `source_profile` without a key"))?;
            }
            name = next;
        };
        for (_, role) in roles.iter().rev() {
            key = self.assume_role(role, &key).await?;
        }
        Ok(key)
    }

    /// The key of a profile that needs no other.
    async fn of_profile(&self, name: &str, profile: &Section) -> Lookup {
        check_lines(name, profile)?;
        if let Some(path) = profile.get(TOKEN_FILE).filter(|it| !it.is_empty()) {
            return self.assume_web_identity(profile, path).await.map(Some);
        }
        if profile.contains_key("sso_role_name") || profile.contains_key("sso_account_id") {
            let found = self.single_sign_on(profile).await;
            return found.map_err(|why| format!("the SSO profile `{name}`: {why}"));
        }
        let about = format!("the profile `{name}`");
        or_next!(of_section(&about, self.credentials_file.get(name)));
        if profile.contains_key("login_session") {
            return Err(format!(
                "{about} has `login_session`, which dfnode cannot use; {EXPORT}"
            ));
        }
        if let Some(command) = profile.get("credential_process") {
            let found = process::run(self.env, command).await.map(Some);
            return found.map_err(|why| format!("`credential_process` of {about}: {why}"));
        }
        of_section(&about, self.profiles.get(name))
    }

    /// The files of EC2's first tools, and those of boto 2.
    fn of_old_files(&self) -> Lookup {
        if let Some(path) = self.env.get(&["AWS_CREDENTIAL_FILE"]) {
            let text = environment::read(self.env.expand(&path));
            let text = text.map_err(|error| format!("cannot read AWS_CREDENTIAL_FILE: {error}"))?;
            let pairs = text.lines().filter_map(|line| line.split_once('='));
            let rename = |key: &str| {
                key.trim()
                    .replace("AWSAccessKeyId", ID)
                    .replace("AWSSecretKey", SECRET)
            };
            let section = pairs
                .map(|(key, value)| (rename(key), value.trim().to_owned()))
                .collect();
            or_next!(of_section(&path, Some(&section)));
        }
        let named = self.env.even_if_empty("BOTO_CONFIG");
        for path in named.map_or_else(|| vec!["/etc/boto.cfg", "~/.boto"], |it| vec![it]) {
            let sections = read_sections(self.env, path)?;
            let section = sections.iter().find(|it| it.0 == "Credentials");
            or_next!(of_section(path, section.map(|it| &it.1)));
        }
        Ok(None)
    }

    async fn of_container(&self) -> Lookup {
        // Where both variables of a pair are set, reqsign would prefer the other one.
        let mut provider = ECSCredentialProvider::new();
        if let Some(path) = self.env.get(&["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"]) {
            provider = provider.with_relative_uri(path);
        }
        if let Some(path) = self.env.get(&["AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"]) {
            provider = provider.with_auth_token_file(path);
        }
        let found = provider.provide_credential(&self.env.context()).await;
        found.map_err(|error| self.env.explain(&error))
    }

    async fn of_instance(&self) -> Lookup {
        let mut provider = IMDSv2CredentialProvider::new();
        let mode = self.setting("ec2_metadata_service_endpoint_mode");
        if let Some(url) = self.setting("ec2_metadata_service_endpoint") {
            provider = provider.with_endpoint(url.trim_end_matches('/'));
        } else if mode.map_or_else(
            || self.is_on("imds_use_ipv6"),
            |it| it.eq_ignore_ascii_case("ipv6"),
        ) {
            provider = provider.with_endpoint("http://[fd00:ec2::254]");
        }
        if !self.is_on("ec2_metadata_v1_disabled") {
            provider = provider.with_imdsv1_fallback();
        }
        let found = provider.provide_credential(&self.env.context()).await;
        found.map_err(|error| self.env.explain(&error))
    }
}

fn is_role(profile: &Section) -> bool {
    profile.contains_key("role_arn") && !profile.contains_key(TOKEN_FILE)
}

/// Fails if a value that selects the identity has swallowed the next line.
fn check_lines(name: &str, profile: &Section) -> Result<(), String> {
    let selects = |key: &str| {
        ["aws_", "sso_", "role_", "external_"]
            .iter()
            .any(|it| key.starts_with(it))
    };
    match profile
        .iter()
        .find(|(key, value)| selects(key) && value.contains('\n'))
    {
        Some((key, _)) => Err(format!(
            "the profile `{name}` has an indented line after `{key}`, which counts as a part of its value"
        )),
        None => Ok(()),
    }
}

/// The key that is written in a section. `about` names that in an error.
fn of_section(about: &str, section: Option<&Section>) -> Lookup {
    let Some(section) = section.filter(|it| it.contains_key(ID)) else {
        return Ok(None);
    };
    let required = |key: &str| match section.get(key).filter(|it| !it.is_empty()) {
        Some(value) if ["\n", " #", " ;"].iter().any(|it| value.contains(it)) => Err(format!(
            "{about} has a comment or an indented line after `{key}`, which counts as a part of its value"
        )),
        value => value
            .cloned()
            .ok_or_else(|| format!("{about} has no value for `{key}`")),
    };
    let token = section
        .get("aws_security_token")
        .or_else(|| section.get("aws_session_token"));
    Ok(Some(Credential {
        access_key_id: required(ID)?,
        secret_access_key: required(SECRET)?,
        session_token: token.filter(|it| !it.is_empty()).cloned(),
        expires_in: None,
    }))
}
