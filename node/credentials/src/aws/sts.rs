//! Gets the key of a role from AWS's token service, or from a store that imitates it.

use bytes::Bytes;
use dfnode_source::{RingCrypto, xml_element};
use hyper::Request;
use hyper::header::{CONTENT_TYPE, HOST};
use reqsign_aws_v4::{Credential, RequestSigner};
use reqsign_core::hash::hex_sha256;
use reqsign_core::{Error, SignRequest as _};
use url::form_urlencoded::Serializer;

use super::config::Config;
use super::ini::Section;
use crate::environment;

impl Config<'_> {
    pub(super) async fn assume_role(
        &self,
        role: &Section,
        key: &Credential,
    ) -> Result<Credential, String> {
        let get = |name: &str| role.get(name).map(String::as_str);
        let fields = [
            ("Action", Some("AssumeRole")),
            ("ExternalId", get("external_id")),
            (
                "DurationSeconds",
                get("duration_seconds").filter(|it| it.parse::<u32>().is_ok()),
            ),
        ];
        self.assume(role, &fields, Some(key)).await
    }

    pub(super) async fn assume_web_identity(
        &self,
        role: &Section,
        path: &str,
    ) -> Result<Credential, String> {
        let token = environment::read(self.env.expand(path));
        let token = token.map_err(|error| {
            format!("cannot read `web_identity_token_file` or AWS_WEB_IDENTITY_TOKEN_FILE: {error}")
        })?;
        let fields = [
            ("Action", Some("AssumeRoleWithWebIdentity")),
            ("WebIdentityToken", Some(token.trim())),
        ];
        self.assume(role, &fields, None).await
    }

    async fn assume(
        &self,
        role: &Section,
        fields: &[(&str, Option<&str>)],
        key: Option<&Credential>,
    ) -> Result<Credential, String> {
        let get = |name: &str| {
            role.get(name)
                .map(String::as_str)
                .filter(|it| !it.is_empty())
        };
        let arn = get("role_arn").ok_or("`role_arn` or AWS_ROLE_ARN must name the role")?;
        let form = Serializer::new(String::new())
            .extend_pairs(
                fields
                    .iter()
                    .filter_map(|(name, value)| Some((name, (*value)?))),
            )
            .append_pair("Version", "2011-06-15")
            .append_pair("RoleArn", arn)
            .append_pair(
                "RoleSessionName",
                get("role_session_name").unwrap_or("dfnode"),
            )
            .finish();
        let (url, region) = self.sts()?;
        let reply = Box::pin(self.post(&url, &region, form, key)).await;
        let reply = reply.map_err(|error| error.to_string());
        let found = reply.and_then(|text| credential_of(|name| xml_element(&text, name)));
        found.map_err(|why| format!("cannot assume the role {arn}: {why}"))
    }

    async fn post(
        &self,
        url: &str,
        region: &str,
        form: String,
        key: Option<&Credential>,
    ) -> Result<String, Error> {
        let context = self.env.context();
        let request = Request::post(url)
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .header(
                "x-amz-content-sha256",
                hex_sha256(&RingCrypto, form.as_bytes())?,
            );
        let (mut head, body) = request.body(Bytes::from(form))?.into_parts();
        if key.is_some() {
            RequestSigner::new("sts", region)
                .sign_request(&context, &mut head, key, None)
                .await?;
            head.headers.remove(HOST);
        }
        let response = context
            .http_send_as_string(Request::from_parts(head, body))
            .await?;
        if !response.status().is_success() {
            return Err(Error::unexpected(
                self.env.take_trouble().unwrap_or_default(),
            ));
        }
        Ok(response.into_body())
    }
}

/// The key in the fields of a reply.
pub(super) fn credential_of(field: impl Fn(&str) -> Option<String>) -> Result<Credential, String> {
    let field = |name| field(name).filter(|it| !it.is_empty());
    let required = |name| field(name).ok_or_else(|| format!("the reply has no `{name}`"));
    let expiry = field("Expiration").map(|it| it.replace(" UTC", "Z").replace("UTC", "Z").parse());
    Ok(Credential {
        access_key_id: required("AccessKeyId")?,
        secret_access_key: required("SecretAccessKey")?,
        session_token: field("SessionToken"),
        // Without a known expiry, the key is renewed when the store refuses it.
        expires_in: expiry.and_then(Result::ok),
    })
}
