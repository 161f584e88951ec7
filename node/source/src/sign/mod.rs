//! Applies a caller's credential to HTTP requests.
//!
//! reqsign signs for S3 and Azure. `vendors` signs for the stores that cannot run in a test, with the time as a
//! parameter, so that their published examples can check it.

mod crypto;
mod vendors;

use std::sync::LazyLock;

use dfnode_base::ambient;
use dfnode_tracker::SourceFailure;
use futures::future::ready;
use hyper::header::{HOST, HeaderMap, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, Request};
use reqsign_core::time::Timestamp;
use reqsign_core::{Context, SignRequest as _};
use url::Url;

pub use self::crypto::RingCrypto;
pub(crate) use self::vendors::{cos, obs, oss};
use super::response::Response;
use crate::request::auth::Auth;
use crate::response::failure::{SourceFuture, final_};

static CONTEXT: LazyLock<Context> = LazyLock::new(|| Context::new().with_crypto(RingCrypto));

/// How the requests and responses of a kind of source differ from plain HTTP.
pub(crate) trait HttpDialect: Sync {
    /// Signs a request that is otherwise complete. It is called for each request and hop, until one leaves the origin.
    fn sign<'a>(&'a self, signer: Signer<'a>, request: &'a mut Parts) -> SourceFuture<'a, ()> {
        Box::pin(ready(plainly(signer.auth, request)))
    }

    /// Fails if a response from the origin shows a failure that its status does not explain. `body` is that of an error.
    fn inspect(
        &self,
        _signer: Signer<'_>,
        _response: &Response,
        _body: &str,
    ) -> Result<(), SourceFailure> {
        Ok(())
    }

    /// Whether a response with these headers answers the request, even if it also redirects.
    fn is_answer(&self, _method: &Method, _headers: &HeaderMap) -> bool {
        false
    }
}

/// What signs the requests of one caller.
#[derive(Clone, Copy)]
pub(crate) struct Signer<'a> {
    pub(crate) backend: &'static dyn HttpDialect,
    pub(crate) auth: Option<&'a Auth>,
    /// The URL that the caller asks for.
    pub(crate) url: &'a Url,
}

impl Signer<'_> {
    pub(crate) async fn sign(self, request: &mut Parts) -> Result<(), SourceFailure> {
        self.backend.sign(self, request).await
    }
}

/// The parts of [`Auth::Key`] that every signature needs.
#[derive(Clone, Copy)]
pub(crate) struct Key<'a> {
    pub(crate) id: &'a str,
    pub(crate) secret: &'a str,
    pub(crate) token: Option<&'a str>,
}

pub(crate) fn now() -> Timestamp {
    let millis = i64::try_from(ambient::unix_millis()).unwrap_or_default();
    Timestamp::from_millisecond(millis).unwrap_or_default()
}

/// Sends the credential as a header or in the query. Fails for any other, so that it is never dropped silently.
pub(crate) fn plainly(auth: Option<&Auth>, request: &mut Parts) -> Result<(), SourceFailure> {
    match auth {
        None => Ok(()),
        Some(Auth::Query { parameters }) => {
            let mark = if request.uri.query().is_some() {
                '&'
            } else {
                '?'
            };
            let uri = format!("{}{mark}{parameters}", request.uri).parse();
            request.uri = uri.map_err(|_| unusable())?;
            Ok(())
        }
        Some(auth) => {
            let what = "this credential cannot be used with this kind of URL";
            let (name, value) = auth.to_header().ok_or_else(|| final_(what))?;
            set(request, name, &value)
        }
    }
}

/// Signs with version 4 of Amazon's signature.
pub(crate) async fn aws(
    key: Key<'_>,
    region: &str,
    request: &mut Parts,
) -> Result<(), SourceFailure> {
    let credential = reqsign_aws_v4::Credential {
        access_key_id: key.id.to_owned(),
        secret_access_key: key.secret.to_owned(),
        session_token: key.token.map(str::to_owned),
        expires_in: None,
    };
    // Only the store's own headers are signed, because proxies change others.
    let (mut bare, ()) = Request::new(()).into_parts();
    (bare.method, bare.uri) = (request.method.clone(), request.uri.clone());
    let own = request.headers.iter();
    let own = own.filter(|(name, _)| name.as_str().starts_with("x-amz-"));
    bare.headers = own
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect();
    let signer = reqsign_aws_v4::RequestSigner::new("s3", region);
    let done = signer.sign_request(&CONTEXT, &mut bare, Some(&credential), None);
    done.await.map_err(|_| unusable())?;
    bare.headers.remove(HOST);
    request.headers.extend(bare.headers);
    Ok(())
}

/// Signs with the shared key of an Azure account.
pub(crate) async fn azure(
    account: &str,
    key: &str,
    request: &mut Parts,
) -> Result<(), SourceFailure> {
    let credential = reqsign_azure_storage::Credential::with_shared_key(account, key);
    let signer = reqsign_azure_storage::RequestSigner::new();
    let done = signer.sign_request(&CONTEXT, request, Some(&credential), None);
    let what = "the account's key is not in base64; copy it again";
    done.await.map_err(|_| final_(what))
}

/// Sets a header that may be secret.
pub(crate) fn set(
    request: &mut Parts,
    name: &'static str,
    value: &str,
) -> Result<(), SourceFailure> {
    let mut value = HeaderValue::try_from(value).map_err(|_| unusable())?;
    value.set_sensitive(true);
    request.headers.insert(HeaderName::from_static(name), value);
    Ok(())
}

fn unusable() -> SourceFailure {
    final_("the credential has a character that a request cannot carry, such as a line break")
}
