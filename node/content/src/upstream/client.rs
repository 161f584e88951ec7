//! Sends requests to upstreams, and starts downloads on the node, for callers that have the same allowlist.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dfnode_http::origin::{Authority, Origin};
use dfnode_http::{
    Allowlist, Body, CONNECT_LIMIT, DialConfig, Dialer, HostPattern, HttpClient, TlsTrust,
    TrustError,
};
use dfnode_node::Handle;
use dfnode_node::get::{ByteStream, Caller, Fetch, GetError};
use dfnode_node::internal_api::Incident;
use futures::future::BoxFuture;
use hyper::body::Body as _;
use hyper::header::{CONNECTION, CONTENT_LENGTH, HeaderValue, TE, TRANSFER_ENCODING, UPGRADE};
use hyper::{Request, Response, StatusCode, Version};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use url::Url;

use super::connections::{Connections, is_unavailable};
use super::headers::{as_http1, has_word};
use super::known_hosts::{HostClassifier, IsRegistry};
use super::token_requests::TokenRequests;
use super::{UpstreamError, body, strip, trace_parent};

/// The limit on the wait for a response. Some caches answer only when they have all of a large file.
pub(crate) const ANSWER_LIMIT: Duration = Duration::from_mins(5);

/// The settings of a [`Client`].
#[derive(Debug, Clone)]
pub struct ClientConfig {
    /// The address of this node's proxy, which is never dialled.
    pub own: SocketAddr,
    /// The registry that the proxy mirrors.
    pub mirror_upstream: Url,
    /// Additional trust roots, in PEM.
    pub cacert: Vec<Vec<u8>>,
    /// The registries besides the public ones.
    pub registries: Vec<HostPattern>,
    /// Whether a download fetches the whole file even if its caller requests a range or leaves.
    pub prefetch: bool,
    /// How long a caller waits for an equal request of another, before it sends its own.
    pub turn_timeout: Duration,
    /// How long the node may deliver nothing.
    pub stall_timeout: Duration,
}

/// What the owner of a [`Client`] may want to count.
#[derive(Debug, Clone, Copy)]
pub enum Event<'a> {
    /// A registry is asked to authorize a caller.
    AuthorizationCheck,
    /// Notes respond in the place of a registry that is down.
    OutageResponse,
    /// The node rejects the certificate of this host.
    UntrustedHost(&'a Authority),
}

/// The connections and tokens of one listener of the proxy, or of one image that a job reads.
pub struct Client {
    /// The node that downloads.
    pub node: Handle,
    /// The settings with which it was created.
    pub config: ClientConfig,
    /// The only upstreams that connections and downloads may reach.
    pub allowlist: Option<Arc<Allowlist>>,
    /// The pool of connections.
    pub connections: Connections,
    /// Which hosts are registries.
    pub hosts: HostClassifier,
    /// The token servers that registries have named.
    pub tokens: TokenRequests,
    /// The tasks that were [spawned](Self::spawn).
    pub tasks: TaskTracker,
    /// Cancels those tasks.
    pub stop: CancellationToken,
    observer: Box<dyn Fn(Event<'_>) + Send + Sync>,
}

impl Client {
    /// The identity of its requests to the node.
    pub const CALLER: Caller = Caller { uid: 0 };

    /// Creates a client that tells `observer` of each event.
    ///
    /// # Errors
    /// If the certificates of `config` are unusable.
    pub fn new(
        config: ClientConfig,
        node: Handle,
        allowlist: Option<Arc<Allowlist>>,
        observer: Box<dyn Fn(Event<'_>) + Send + Sync>,
    ) -> Result<Self, TrustError> {
        let trust = TlsTrust::new(config.cacert.iter().map(Vec::as_slice))?;
        let mut dialer = Dialer::new(DialConfig {
            routes: Arc::clone(node.routes()),
            own: Some(config.own),
            connect_limit: CONNECT_LIMIT,
            ..DialConfig::default()
        });
        if let Some(allowlist) = &allowlist {
            dialer = dialer.confined_to(Arc::clone(allowlist));
        }
        // A read then goes on over the connection that has authorized it, without a handshake or a slow start.
        let of_reads = node.sources().source().client_trusting(&config.cacert);
        let client = match of_reads.filter(|_| allowlist.is_none()) {
            Some(client) => client.sharing_pool(Arc::new(dialer), trust),
            None => HttpClient::new(Arc::new(dialer), trust),
        };
        Ok(Self {
            connections: Connections::new(client),
            hosts: HostClassifier::new(&config.registries),
            tokens: TokenRequests::default(),
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
            node,
            config,
            allowlist,
            observer,
        })
    }

    pub(crate) fn report(&self, event: Event<'_>) {
        (self.observer)(event);
    }

    /// Records whether an upstream is up. A server to which the proxy merely forwards is never recorded as down.
    pub fn observe(
        &self,
        host: &Authority,
        is_pull: bool,
        outcome: Result<StatusCode, &UpstreamError>,
    ) {
        let (incidents, server) = (
            self.node.hooks().incidents(),
            self.hosts.public_name(host).to_string(),
        );
        if is_pull && outcome.is_ok() {
            self.hosts.pulled_from.insert(host.clone(), ());
        }
        let cause = match outcome {
            Ok(status) if is_unavailable(status) && status != StatusCode::NOT_IMPLEMENTED => {
                Some(format!("it responds with status {}", status.as_u16()))
            }
            Ok(_) => return incidents.end(Incident::Down, &server),
            Err(error) => error.outage_cause().map(str::to_owned),
        };
        if let Some(cause) =
            cause.filter(|_| is_pull || self.hosts.verdict(host) == Some(IsRegistry::Registry))
        {
            incidents.add(Incident::Down, &server, &cause);
        }
    }

    /// Forwards a request without its hop-by-hop headers and returns the response unchanged.
    #[dfnode_base::compiled_once]
    pub async fn send(
        &self,
        origin: &Origin,
        request: Request<Body>,
        upgrade: Option<HeaderValue>,
    ) -> Result<Response<Body>, UpstreamError> {
        let (mut parts, request_body) = request.into_parts();
        if parts.version == Version::HTTP_2 {
            as_http1(&mut parts);
        }
        let takes_trailers = has_word(&parts.headers, &TE, "trailers");
        let path = parts.uri.path_and_query().map_or("/", |path| path.as_str());
        let is_pull = parts.uri.path().starts_with("/v2/");
        let uri = origin.uri(path);
        parts.uri = uri.ok_or_else(|| UpstreamError::Broken("the path is invalid".to_owned()))?;
        parts.version = Version::HTTP_11;
        strip(&mut parts.headers);
        if !request_body.is_end_stream() && !parts.headers.contains_key(CONTENT_LENGTH) {
            // hyper would drop such a body of a GET.
            let chunked = HeaderValue::from_static("chunked");
            parts.headers.insert(TRANSFER_ENCODING, chunked);
        }
        if takes_trailers {
            let trailers = HeaderValue::from_static("trailers");
            parts.headers.insert(TE, trailers);
        }
        if let Some(protocol) = upgrade {
            parts.headers.insert(UPGRADE, protocol);
            parts
                .headers
                .insert(CONNECTION, HeaderValue::from_static("upgrade"));
        }
        let request = Request::from_parts(parts, request_body);
        let sent = self.connections.send(request).await;
        self.observe(
            &origin.authority,
            is_pull,
            sent.as_ref().map(Response::status),
        );
        let answer = sent.inspect_err(|error| {
            if error.is_untrusted() {
                self.report(Event::UntrustedHost(
                    &self.hosts.public_name(&origin.authority),
                ));
            }
        })?;
        self.tokens.learn(&self.hosts, origin, answer.headers());
        Ok(answer.map(body::incoming))
    }

    /// Sends a request on a client's behalf, past any cache, and waits for up to five minutes.
    #[dfnode_base::compiled_once]
    pub async fn send_in_time(
        &self,
        origin: &Origin,
        mut question: Request<Body>,
    ) -> Result<Response<Body>, UpstreamError> {
        let routes = self.node.routes();
        routes.bypass_cache(origin, question.headers_mut());
        let asked = timeout(ANSWER_LIMIT, self.send(origin, question, None));
        asked.await.unwrap_or_else(|_| {
            let error = UpstreamError::Silent(origin.authority.to_string());
            self.observe(&origin.authority, false, Err(&error));
            Err(error)
        })
    }

    /// Starts a download of a resource or range on the node.
    #[dfnode_base::compiled_once]
    pub async fn download(
        &self,
        mut get: Fetch,
        range: Option<(u64, Option<u64>)>,
    ) -> Result<ByteStream, GetError> {
        // The node fetches only the requested range, so prefetching requests everything.
        get.range = range.filter(|_| !self.config.prefetch);
        if let Some((allowlist, origin)) = self.allowlist.as_ref().zip(Origin::of_url(&get.url))
            && let Err(error) = allowlist.check(&origin.authority, [])
        {
            let what = error.to_string();
            return Err(GetError::Usage { what });
        }
        let fetch = get
            .with_allowlist(self.allowlist.clone())
            .for_proxy(trace_parent::current())
            .streamed(range);
        let download = self.node.fetch(Self::CALLER, fetch).await?;
        let mut stream = ByteStream::new(download, range, self.config.stall_timeout);
        stream.set_lingers(self.config.prefetch);
        Ok(stream)
    }

    /// Spawns a task that [`stop`](Self::stop) cancels.
    pub fn spawn(&self, work: BoxFuture<'static, ()>) {
        self.tasks
            .spawn(self.stop.clone().run_until_cancelled_owned(work));
    }
}
