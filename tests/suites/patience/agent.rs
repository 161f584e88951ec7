//! The HTTP client of the [plain clients](crate::clients). It keeps connections, follows redirects and gets tokens.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use dfnode_base::simulated::Network as _;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::either::Either;
use tracing::info;
use url::{Position, Url};

use crate::content::MANIFEST_TYPE;
use crate::network::{Network, dial, time_for};
use crate::server::TLS;
use crate::story::Client;

pub(crate) const NEVER: Duration = Duration::from_hours(24);
/// The head start of IPv6.
const FALLBACK_DELAY: Duration = Duration::from_millis(300);
/// A client is about to give up this long before its timeout.
const LAST_MOMENT: Duration = Duration::from_secs(2);
const MAX_HOPS: usize = 6;

#[derive(Clone, Copy)]
pub(crate) struct Timeouts {
    /// For the name and the connection together.
    pub(crate) dial: Duration,
    pub(crate) connect: Duration,
    pub(crate) handshake: Duration,
    pub(crate) head: Duration,
    pub(crate) gap: Duration,
    /// For the whole exchange with a token server.
    pub(crate) token: Duration,
}

pub(crate) struct Agent {
    pub(crate) timeouts: Timeouts,
    /// When the responses came that were marked as unconfirmed.
    pub(crate) unconfirmed: Vec<Instant>,
    /// Whether the first of them came when this client was about to give up.
    pub(crate) was_rescued: bool,
    network: Network,
    connections: BTreeMap<String, SendRequest<String>>,
    tokens: BTreeMap<String, String>,
}

impl Agent {
    pub(crate) const fn new(network: Network, timeouts: Timeouts) -> Self {
        Self {
            timeouts,
            unconfirmed: Vec::new(),
            was_rescued: false,
            network,
            connections: BTreeMap::new(),
            tokens: BTreeMap::new(),
        }
    }

    pub(crate) async fn json(&mut self, url: &str) -> Result<Value> {
        let mut body = Vec::new();
        self.read(url, &mut body).await?;
        Ok(serde_json::from_slice(&body)?)
    }

    /// Appends what `bytes` lacks of the body of `url`. The story's limit applies, unless a node sends the body.
    pub(crate) async fn read(&mut self, url: &str, bytes: &mut Vec<u8>) -> Result<()> {
        let mut response = self.ask(Method::GET, url, bytes.len()).await?;
        if response.status() == 200 {
            bytes.clear();
        }
        while let Some(frame) = timeout(self.timeouts.gap, response.frame())
            .await
            .context("the body")?
        {
            let data = frame?.into_data().unwrap_or_default();
            bytes.extend_from_slice(&data);
            if let Some(rate) = self.network.0.story.limit
                && url.starts_with("https:")
            {
                sleep(time_for(data.len(), rate)).await;
            }
        }
        Ok(())
    }

    /// Returns a successful response, or the redirect of a HEAD.
    pub(crate) async fn ask(
        &mut self,
        method: Method,
        url: &str,
        from: usize,
    ) -> Result<Response<Incoming>> {
        let mut url = Url::parse(url)?;
        for _ in 0..MAX_HOPS {
            let response = self.send(&method, &url, from).await?;
            let status = response.status();
            if status.is_success() || status.is_redirection() && method == Method::HEAD {
                return Ok(response);
            }
            let (head, body) = response.into_parts();
            let body = body.collect().await?.to_bytes();
            if let Some(location) = head.headers.get("location") {
                url = url.join(location.to_str()?)?;
            } else if let Some(challenge) = head.headers.get("www-authenticate") {
                self.log_in(&url, challenge.to_str()?).await?;
            } else {
                bail!("{status}: {}", String::from_utf8_lossy(&body).trim());
            }
        }
        bail!("too many redirects or challenges")
    }

    /// Gets a token for the server of `url`.
    pub(crate) async fn log_in(&mut self, url: &Url, challenge: &str) -> Result<()> {
        let mut realm = Url::parse(challenge.split('"').nth(1).context("no realm")?)?;
        realm
            .query_pairs_mut()
            .append_pair("scope", "repository:team/app:pull")
            .append_pair("service", "test");
        self.tokens.remove(url.authority());
        let reply = timeout(self.timeouts.token, Box::pin(self.json(realm.as_str())))
            .await
            .context("the token")??;
        let token = reply["token"].as_str().context("no token")?;
        self.tokens
            .insert(url.authority().to_owned(), format!("Bearer {token}"));
        Ok(())
    }

    /// Sends one request.
    pub(crate) async fn send(
        &mut self,
        method: &Method,
        url: &Url,
        from: usize,
    ) -> Result<Response<Incoming>> {
        let mut request = Request::get(&url[Position::BeforePath..])
            .method(method)
            .header("host", url.authority())
            .header("user-agent", user_agent(self.network.0.story.client));
        if url.path().contains("/manifests/") {
            request = request.header("accept", MANIFEST_TYPE);
        }
        if let Some(token) = self.tokens.get(url.authority()) {
            request = request.header("authorization", token);
        }
        if from > 0 {
            request = request.header("range", format!("bytes={from}-"));
        }
        info!("{method} {:.70} from {from}", url.as_str());
        let mut sender = Box::pin(self.connection(url)).await?;
        let last_moment = Instant::now() + self.timeouts.head - LAST_MOMENT;
        let sending = sender.send_request(request.body(String::new())?);
        let response = timeout(self.timeouts.head, sending)
            .await
            .context("the head")??;
        self.connections.insert(url.authority().to_owned(), sender);
        let is_unconfirmed = response.headers().contains_key("warning");
        info!(is_unconfirmed, "status {}", response.status());
        if is_unconfirmed {
            self.was_rescued |= self.unconfirmed.is_empty() && Instant::now() >= last_moment;
            self.unconfirmed.push(Instant::now());
        }
        Ok(response)
    }

    async fn connection(&mut self, url: &Url) -> Result<SendRequest<String>> {
        if let Some(mut kept) = self.connections.remove(url.authority())
            && kept.ready().await.is_ok()
        {
            return Ok(kept);
        }
        let stream = if let Some(proxy) = url.port() {
            Either::Left(dial((Ipv4Addr::LOCALHOST, proxy).into()).await?)
        } else {
            let dialling = async {
                let mut found = self.network.resolve(url.authority()).await?;
                if found[0].is_ipv6() {
                    sleep(FALLBACK_DELAY).await;
                }
                found.retain(SocketAddr::is_ipv4);
                timeout(self.timeouts.connect, self.network.connect(found[0])).await?
            };
            let stream = timeout(self.timeouts.dial, dialling)
                .await
                .context("the connection")??;
            let handshake = TLS
                .connector
                .connect(url.authority().to_owned().try_into()?, stream);
            Either::Right(
                timeout(self.timeouts.handshake, handshake)
                    .await
                    .context("the handshake")??,
            )
        };
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        Ok(sender)
    }
}

const fn user_agent(client: Client) -> &'static str {
    match client {
        Client::Curl => "curl/8.14.1",
        Client::Containerd => "containerd/v2.1.4",
        Client::Docker => "docker/28.3.3 go/go1.24.5 os/linux arch/amd64",
        Client::Hf => "huggingface-cli/None; hf_hub/0.36.0; python/3.11.2",
    }
}
