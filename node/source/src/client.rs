//! HTTP clients for sources, one per set of trust roots and allowlist.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use dfnode_http::origin::{Authority, Origin};
use dfnode_http::{
    Allowlist, CallerRoots, DialConfig, Dialer, FallbackTimeout, HttpClient, HttpError, Routes,
    StopWaitingReason, TlsTrust, TrustError, UnusableProxy,
};
use dfnode_tracker::SourceFailure;
use http_body_util::BodyExt as _;
use hyper::header::{ACCEPT, AUTHORIZATION, HeaderMap, HeaderValue, USER_AGENT};
use hyper::{Method, Request, StatusCode, Uri};
use parking_lot::Mutex;
use url::Url;

use super::config::SourceConfig;
use super::redact::host_of;
use super::response::Response;
use super::sign::Signer;
use crate::request::auth::has_user_info;
use crate::response::failure::{final_, transient};

/// Maximum number of cached clients with a caller's roots or allowlist.
const MAX_CLIENTS: usize = 16;

/// Why sources cannot be read at all.
#[derive(Debug, thiserror::Error)]
pub enum SourceSetupError {
    /// The trust roots cannot be loaded.
    #[error(transparent)]
    Trust(#[from] TrustError),
    /// The proxy URL is unusable.
    #[error(transparent)]
    Proxy(#[from] UnusableProxy),
}

/// One client per set of trusted roots and allowlist.
#[derive(Debug)]
pub(super) struct Clients {
    config: SourceConfig,
    dialer: Arc<Dialer>,
    common: Client,
    own: Mutex<BTreeMap<ClientKey, Client>>,
}

/// The hashes of a caller's roots and of its identity, and the address of its allowlist.
type ClientKey = (Option<[u8; 32]>, Option<[u8; 32]>, Option<usize>);

/// Sends requests to sources. Clones share their connections.
#[derive(Debug, Clone)]
pub(super) struct Client {
    http: HttpClient,
    /// The default `User-Agent`.
    user_agent: Option<HeaderValue>,
    roots: Option<CallerRoots>,
}

impl Clients {
    pub(super) fn new(config: SourceConfig, routes: Arc<Routes>) -> Result<Self, SourceSetupError> {
        let dialer = Arc::new(Dialer::new(DialConfig {
            routes,
            connect_limit: config.patience.connect,
            ..DialConfig::default()
        }));
        Ok(Self {
            common: Client::new(&config, &dialer, trust(&config, None)?),
            config,
            dialer,
            own: Mutex::default(),
        })
    }

    /// The client for requests without a caller.
    pub(super) fn common(&self) -> Client {
        self.common.clone()
    }

    /// That client, if it trusts exactly these further roots.
    pub(super) fn trusting(&self, cacert: &[Vec<u8>]) -> Option<&HttpClient> {
        (self.config.cacert == cacert).then_some(&self.common.http)
    }

    /// Resolves a URL's host.
    pub(super) async fn addresses(&self, url: &Url, limit: Duration) -> Option<Vec<IpAddr>> {
        let origin = Origin::of_url(url)?;
        self.dialer.addresses(&origin, limit).await
    }

    /// Returns a client that also trusts the caller's `cacert`, shows its certificate to the server that `identity`
    /// names, and reaches only what its `allowlist` allows.
    pub(super) fn get(
        &self,
        cacert: Option<&[u8]>,
        identity: Option<(&str, Authority)>,
        allowlist: Option<&Arc<Allowlist>>,
    ) -> Result<Client, SourceFailure> {
        if cacert.is_none() && identity.is_none() && allowlist.is_none() {
            return Ok(self.common.clone());
        }
        let key = (
            cacert.map(|pem| *blake3::hash(pem).as_bytes()),
            identity
                .as_ref()
                .map(|(pem, server)| blake3::hash(format!("{server} {pem}").as_bytes()).into()),
            // The client keeps its allowlist alive, so no other gets this address.
            allowlist.map(|list| Arc::as_ptr(list).addr()),
        );
        let mut own = self.own.lock();
        if let Some(client) = own.get(&key) {
            return Ok(client.clone());
        }
        let confined = allowlist.map(|list| Arc::new(self.dialer.confined_to(Arc::clone(list))));
        let mut trust = trust(&self.config, cacert).map_err(|error| final_(error.to_string()))?;
        if let Some((pem, server)) = identity {
            let what =
                "--cert and --key need a PEM certificate and its private key, without a passphrase";
            let presenting = trust.presenting(pem.as_bytes(), server);
            trust = presenting.ok_or_else(|| final_(what))?;
        }
        let dialer = confined.as_ref().unwrap_or(&self.dialer);
        let mut client = Client::new(&self.config, dialer, trust);
        client.roots = cacert.map(|pem| CallerRoots(pem.into()));
        while own.len() >= MAX_CLIENTS {
            own.pop_first();
        }
        own.insert(key, client.clone());
        Ok(client)
    }
}

fn trust(config: &SourceConfig, own: Option<&[u8]>) -> Result<TlsTrust, TrustError> {
    TlsTrust::new(config.cacert.iter().map(Vec::as_slice).chain(own))
}

impl Client {
    fn new(config: &SourceConfig, dialer: &Arc<Dialer>, trust: TlsTrust) -> Self {
        Self {
            http: HttpClient::new(Arc::clone(dialer), trust),
            user_agent: HeaderValue::from_str(&config.user_agent).ok(),
            roots: None,
        }
    }

    /// Sends a request without a body and returns when the response head arrives.
    pub(super) async fn send(
        &self,
        method: Method,
        url: &Url,
        headers: &HeaderMap,
        signer: Option<Signer<'_>>,
    ) -> Result<Response, SourceFailure> {
        let host = host_of(url);
        let request = self.request(method, url, headers);
        let request = request
            .ok_or_else(|| final_(format!("cannot build a request to {host} from this URL")));
        let (mut head, body) = request?.into_parts();
        if let Some(roots) = &self.roots {
            head.extensions.insert(roots.clone());
        }
        if let Some(signer) = signer {
            signer.sign(&mut head).await?;
        }
        match self.http.send(Request::from_parts(head, body)).await {
            Ok(answer) => match proxy_error(&answer) {
                Some(why) => Err(transient(format!("a proxy cannot reach {host}: {why}"))),
                None => Ok(answer.map(|body| body.map_err(Into::into).boxed_unsync())),
            },
            Err(error) => Err(failure(&self.http.explain(error).await)),
        }
    }

    /// See [`HttpClient::outage_reason`]. It never returns for a URL that no web server serves.
    pub(super) async fn outage_reason(
        &self,
        url: &Url,
        wait: FallbackTimeout,
    ) -> StopWaitingReason {
        match Origin::of_url(url) {
            Some(origin) => self.http.outage_reason(&origin, url.path(), wait).await,
            None => std::future::pending().await,
        }
    }

    fn request(
        &self,
        method: Method,
        url: &Url,
        headers: &HeaderMap,
    ) -> Option<Request<dfnode_http::Body>> {
        // The user info is sent in the `Authorization` header.
        let mut place = url.clone();
        place.set_username("").ok()?;
        place.set_password(None).ok()?;
        let uri: Uri = place.as_str().parse().ok()?;
        let mut request = dfnode_http::copy(&Request::new(()));
        *request.method_mut() = method;
        *request.uri_mut() = uri;
        *request.headers_mut() = headers.clone();
        let mut usual = |name, value: Option<HeaderValue>| {
            if let Some(value) = value {
                request.headers_mut().entry(name).or_insert(value);
            }
        };
        usual(ACCEPT, Some(HeaderValue::from_static("*/*")));
        usual(USER_AGENT, self.user_agent.clone());
        if has_user_info(url) {
            let login = format!("Basic {}", dfnode_http::basic(url));
            let login = HeaderValue::from_str(&login).ok().map(|mut login| {
                login.set_sensitive(true);
                login
            });
            usual(AUTHORIZATION, login);
        }
        let routes = self.http.dialer().routes();
        routes.bypass_cache(&Origin::of_url(url)?, request.headers_mut());
        Some(request)
    }
}

/// Returns the reason if squid generated this 503, which would otherwise pass for a busy source.
fn proxy_error<B>(answer: &hyper::Response<B>) -> Option<&str> {
    let why = answer.headers().get("x-squid-error")?.to_str().ok()?;
    let why = why.split(' ').next();
    why.filter(|_| answer.status() == StatusCode::SERVICE_UNAVAILABLE)
}

/// Classifies a request error as final or transient.
fn failure(error: &HttpError) -> SourceFailure {
    let is_final = match error {
        HttpError::NoHost | HttpError::WantsCertificate(_) => true,
        HttpError::Tls(error) => error.is_final(),
        HttpError::Dial(error) => error.is_final(),
        HttpError::Broken { .. } => false,
    };
    let what = error.to_string();
    if is_final {
        final_(what)
    } else if error.is_gap() {
        SourceFailure::gap(&what)
    } else {
        transient(what)
    }
}
