//! Logs in at a registry as container engines do.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dfnode_http::Body;
use dfnode_http::origin::{Origin, Scheme};
use dfnode_node::get::GetError;
use dfnode_source::of_status;
use hyper::header::{
    AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, HeaderMap, HeaderValue, WWW_AUTHENTICATE,
};
use hyper::{Request, StatusCode};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use url::{Position, Url, form_urlencoded};

use super::name::ImageName;
use crate::registry::anonymous::{Token, token_of};
use crate::upstream::token_requests::{parameter_of, pull_scope, realm_of};
use crate::upstream::{Client, body};

/// What a user has for a registry.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RegistryLogin {
    /// Nothing. The registry may give a token anyway.
    #[default]
    Anonymous,
    /// A user's name and password.
    Password(String, String),
    /// A token that the registry's token server exchanges for others.
    IdentityToken(String),
    /// The value of `Authorization`, which is sent as it is.
    Header(String),
}

impl fmt::Debug for RegistryLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RegistryLogin(…)")
    }
}

impl RegistryLogin {
    /// The `Authorization` of the first request.
    fn first(&self) -> Option<HeaderValue> {
        match self {
            Self::Header(value) => value.parse().ok(),
            Self::Anonymous | Self::Password(..) | Self::IdentityToken(_) => None,
        }
    }

    fn basic(&self) -> Option<HeaderValue> {
        match self {
            Self::Password(user, password) => {
                let both = STANDARD.encode(format!("{user}:{password}"));
                format!("Basic {both}").parse().ok()
            }
            Self::Header(value) if value.starts_with("Basic ") => self.first(),
            Self::Anonymous | Self::IdentityToken(_) | Self::Header(_) => None,
        }
    }

    /// Answers the challenge in the `headers` of a registry's 401.
    async fn answer(
        &self,
        client: &Client,
        image: &ImageName,
        headers: &HeaderMap,
    ) -> Result<Token, GetError> {
        let refused = || refusal(StatusCode::UNAUTHORIZED);
        let challenges = headers.get_all(WWW_AUTHENTICATE).iter();
        let mut challenges = challenges.filter_map(|value| value.to_str().ok());
        let Some((realm, challenge)) = challenges.find_map(|text| Some((realm_of(text)?, text)))
        else {
            let (value, lifetime) = (self.basic().ok_or_else(refused)?, None);
            return Ok(Token { value, lifetime });
        };
        if matches!(self, Self::Header(_)) && self.basic().is_none() {
            // An anonymous token would hide that the given one is wrong.
            return Err(refused());
        }
        let origin = Origin::of_url(&realm).ok_or_else(refused)?;
        if image.origin.scheme == Scheme::Https && origin.scheme == Scheme::Http {
            return Err(failed("the registry names a token server without TLS"));
        }
        let (_, repository) = image.folder.split_once("/v2/").unwrap_or_default();
        let request = self
            .token_request(realm, challenge, repository)
            .map_err(failed)?;
        let answer = client
            .send_in_time(&origin, request)
            .await
            .map_err(failed)?;
        // OAuth refuses a revoked token with 400, and a job must not try that again.
        if matches!(self, Self::IdentityToken(_)) && answer.status() == StatusCode::BAD_REQUEST {
            return Err(GetError::SourceRefused { status: 400 });
        }
        if !answer.status().is_success() {
            return Err(refusal(answer.status()));
        }
        let token = token_of(&origin, answer).await.map_err(failed)?;
        token.ok_or_else(|| failed("the registry's token server sent no token"))
    }

    fn token_request(
        &self,
        mut realm: Url,
        challenge: &str,
        repository: &str,
    ) -> hyper::http::Result<Request<Body>> {
        let scope = pull_scope(repository);
        let scope = ("scope", parameter_of(challenge, "scope").unwrap_or(&scope));
        let service = parameter_of(challenge, "service").map(|it| ("service", it));
        let named = service.into_iter().chain([scope]);
        if let Self::IdentityToken(token) = self {
            let form = form_urlencoded::Serializer::new(String::new())
                .extend_pairs([("grant_type", "refresh_token"), ("client_id", "dfnode")])
                .append_pair("refresh_token", token)
                .extend_pairs(named)
                .finish();
            return Request::post(&realm[Position::BeforePath..Position::AfterQuery])
                .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
                .header(CONTENT_LENGTH, form.len())
                .body(body::full(form));
        }
        realm.query_pairs_mut().extend_pairs(named);
        let mut request = Request::get(&realm[Position::BeforePath..Position::AfterQuery]);
        if let Some(basic) = self.basic() {
            request = request.header(AUTHORIZATION, basic);
        }
        request.body(body::empty())
    }
}

/// What a login has earned at a registry so far.
pub(super) struct Authorization {
    /// The value of the header.
    pub(super) value: Option<HeaderValue>,
    /// When the token is nearly over, and the challenge that led to it.
    renewal: Option<(Instant, HeaderMap)>,
}

impl Authorization {
    pub(super) fn new(login: &RegistryLogin) -> Self {
        Self {
            value: login.first(),
            renewal: None,
        }
    }

    /// Logs in as the `challenge`, which is the head of a 401, demands.
    pub(super) async fn obtain(
        login: &RegistryLogin,
        client: &Client,
        image: &ImageName,
        challenge: HeaderMap,
    ) -> Result<Self, GetError> {
        let Token { value, lifetime } = login.answer(client, image, &challenge).await?;
        let due = lifetime.and_then(|it| Instant::now().checked_add(it / 6 * 5));
        Ok(Self {
            value: Some(value),
            renewal: due.map(|due| (due, challenge)),
        })
    }

    /// Returns the challenge, once, when a new token is due. A download that begins with an expired one fails.
    pub(super) fn take_due_challenge(&mut self) -> Option<HeaderMap> {
        let renewal = self.renewal.take_if(|(due, _)| *due <= Instant::now());
        renewal.map(|(_, challenge)| challenge)
    }
}

pub(super) fn failed(what: impl fmt::Display) -> GetError {
    let what = what.to_string();
    GetError::SourceFailed { what }
}

pub(super) fn refusal(status: StatusCode) -> GetError {
    let error = of_status(status, &HeaderMap::new(), "the registry").into();
    if matches!(error, GetError::NotFound | GetError::SourceRefused { .. }) {
        return error;
    }
    failed(format!(
        "the registry responded with status {}",
        status.as_u16()
    ))
}
