//! Models of curl, containerd 2, docker and `huggingface_hub` 0.36, with their requests, timeouts and retries.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result};
use http_body_util::BodyExt as _;
use hyper::Method;
use tokio::time::error::Elapsed;
use tokio::time::{sleep, timeout};
use tracing::info;

use crate::agent::{Agent, NEVER, Timeouts};
use crate::judge::{Delivery, Got};
use crate::network::Network;
use crate::story::Client;

const PATIENT: Timeouts = Timeouts {
    dial: NEVER,
    connect: NEVER,
    handshake: NEVER,
    head: NEVER,
    gap: NEVER,
    token: NEVER,
};
const CURL: Timeouts = Timeouts {
    dial: Duration::from_mins(5),
    ..PATIENT
};
const GO: Timeouts = Timeouts {
    dial: Duration::from_secs(30),
    handshake: Duration::from_secs(10),
    ..PATIENT
};
const CONTAINERD: Timeouts = Timeouts {
    head: Duration::from_secs(30),
    ..GO
};
const DOCKER: Timeouts = Timeouts {
    token: Duration::from_secs(15),
    ..GO
};
const DOCKER_PING: Duration = Duration::from_secs(15);
const HF_TIMEOUT: Duration = Duration::from_secs(10);
/// These hold for a model's files. The request for its description has no timeout.
const HF: Timeouts = Timeouts {
    connect: HF_TIMEOUT,
    handshake: HF_TIMEOUT,
    head: HF_TIMEOUT,
    gap: HF_TIMEOUT,
    ..PATIENT
};

/// The seconds before each retry.
const CONTAINERD_PAUSES: &[u64] = &[0, 0, 0];
const DOCKER_PAUSES: &[u64] = &[5, 10, 15, 20];
const HF_PAUSES: &[u64] = &[1, 2, 4, 8, 8];

/// Lets the story's client download the content of this `name`, by itself or through a node's `proxy`.
pub(crate) async fn download(
    network: &Network,
    name: &str,
    proxy: Option<SocketAddr>,
) -> Result<Delivery> {
    let client = network.0.story.client;
    let timeouts = match client {
        Client::Curl => CURL,
        Client::Containerd => CONTAINERD,
        Client::Docker => DOCKER,
        Client::Hf => PATIENT,
    };
    let mut agent = Agent::new(network.clone(), timeouts);
    let bytes = match client {
        Client::Curl => resume(&mut agent, &format!("https://files.test/{name}"), &[]).await?,
        Client::Containerd | Client::Docker => pull(&mut agent, client, name, proxy).await?,
        Client::Hf => load_model(&mut agent, name, proxy).await?,
    };
    Ok(Delivery {
        got: Got::of_bytes(&network.0.versions, &bytes),
        unconfirmed: agent.unconfirmed,
        was_rescued: agent.was_rescued,
    })
}

/// An engine turns to the registry when its mirror is too late. It would do so after an error too, but that would hide
/// the errors that the clients of `HTTPS_PROXY` see.
async fn pull(
    agent: &mut Agent,
    client: Client,
    name: &str,
    mirror: Option<SocketAddr>,
) -> Result<Vec<u8>> {
    let mut steps = Pull {
        client,
        name,
        mirror,
        digests: Vec::new(),
    };
    match steps.run(agent).await {
        Err(error) if mirror.is_some() && error.is::<Elapsed>() => {
            info!("the engine leaves its mirror: {error:#}");
            steps.mirror = None;
            steps.run(agent).await
        }
        outcome => outcome,
    }
}

struct Pull<'a> {
    client: Client,
    name: &'a str,
    mirror: Option<SocketAddr>,
    /// Those of the manifest, the configuration and the layer, as far as they are known.
    digests: Vec<String>,
}

impl Pull<'_> {
    async fn run(&mut self, agent: &mut Agent) -> Result<Vec<u8>> {
        let (mirror, name) = (self.mirror, self.name);
        let url = |path: &str| match mirror {
            Some(mirror) => format!("http://{mirror}/v2/{path}?ns=registry.test"),
            None => format!("https://registry.test/v2/{path}"),
        };
        let part = |kind: &str, reference: &str| url(&format!("team/{name}/{kind}/{reference}"));
        let mut pauses = CONTAINERD_PAUSES;
        if self.client == Client::Docker {
            pauses = DOCKER_PAUSES;
            let ping = url("").parse()?;
            let response = timeout(DOCKER_PING, agent.send(&Method::GET, &ping, 0))
                .await
                .context("the ping")??;
            let (head, body) = response.into_parts();
            body.collect().await?;
            if let Some(challenge) = head.headers.get("www-authenticate") {
                agent.log_in(&ping, challenge.to_str()?).await?;
            }
        }
        if self.digests.is_empty() {
            let head = agent
                .ask(Method::HEAD, &part("manifests", "main"), 0)
                .await?;
            self.digests
                .push(head.headers()["docker-content-digest"].to_str()?.to_owned());
        }
        if let [manifest] = &self.digests[..] {
            let manifest = agent.json(&part("manifests", manifest)).await?;
            for blob in [&manifest["config"], &manifest["layers"][0]] {
                self.digests
                    .push(blob["digest"].as_str().context("no digest")?.to_owned());
            }
        }
        agent.json(&part("blobs", &self.digests[1])).await?;
        let layer = part("blobs", &self.digests[2]);
        resume(agent, &layer, pauses).await
    }
}

async fn load_model(agent: &mut Agent, name: &str, proxy: Option<SocketAddr>) -> Result<Vec<u8>> {
    let hub = proxy.map_or_else(
        || "https://hub.test".to_owned(),
        |proxy| format!("http://{proxy}/hf"),
    );
    let about = agent
        .json(&format!("{hub}/api/models/team/{name}/revision/main"))
        .await?;
    let commit = about["sha"].as_str().context("no commit")?;
    let mut url = url::Url::parse(&format!("{hub}/team/{name}/resolve/{commit}/weights"))?;
    agent.timeouts = HF;
    let mut pauses = HF_PAUSES.iter();
    let head = loop {
        match agent.ask(Method::HEAD, url.as_str(), 0).await {
            Ok(head) => break head,
            Err(error) => pause(pauses.next(), error).await?,
        }
    };
    if let Some(location) = head.headers().get("location") {
        url = url.join(location.to_str()?)?;
    }
    resume(agent, url.as_str(), HF_PAUSES).await
}

/// Reads `url`, and resumes after each of the `pauses`. They begin again after any progress.
async fn resume(agent: &mut Agent, url: &str, pauses: &[u64]) -> Result<Vec<u8>> {
    let (mut bytes, mut left) = (Vec::new(), pauses.iter());
    loop {
        let before = bytes.len();
        let Err(error) = agent.read(url, &mut bytes).await else {
            return Ok(bytes);
        };
        if bytes.len() > before {
            left = pauses.iter();
        }
        if pauses == CONTAINERD_PAUSES && !error.is::<hyper::Error>() {
            // containerd only opens a body again that has broken off.
            return Err(error);
        }
        pause(left.next(), error).await?;
    }
}

async fn pause(seconds: Option<&u64>, error: anyhow::Error) -> Result<()> {
    info!("{error:#}");
    sleep(Duration::from_secs(*seconds.ok_or(error)?)).await;
    Ok(())
}
