//! Requests to the Kubernetes API, with the account of this process's pod. Callers set their own timeouts.

use std::path::Path;
use std::sync::Arc;
use std::{env, fs};

use anyhow::{Context as _, ensure};
use dfnode_node::outbound::{DialConfig, Dialer, HttpClient, TlsTrust};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use hyper::http::request::Builder;
use hyper::{Request, Response, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Where Kubernetes mounts a pod's token and the API's certificate authority.
const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// The media type of whole objects.
pub const JSON: &str = "application/json";
/// The annotation of a new host that lists the addresses of some members, with commas.
pub const JOIN_ANNOTATION: &str = "dfnode.io/join";
/// The limit on those addresses.
pub const MAX_JOIN_ADDRESSES: usize = 8;

/// A client of the API. Its paths are relative to `/api/v1/`.
pub struct Api {
    client: HttpClient,
    base: String,
}

impl Api {
    /// Finds the API by the pod's variables, without DNS.
    pub fn of_pod() -> anyhow::Result<Self> {
        let server = match variable("KUBERNETES_SERVICE_HOST")? {
            ipv6 if ipv6.contains(':') => format!("[{ipv6}]"),
            other => other,
        };
        let port = variable("KUBERNETES_SERVICE_PORT")?;
        let trust = TlsTrust::new([account_file("ca.crt")?.as_bytes()])?;
        Ok(Self {
            client: HttpClient::new(Arc::new(Dialer::new(DialConfig::default())), trust),
            base: format!("https://{server}:{port}/api/v1/"),
        })
    }

    /// Returns the body of a successful `GET` as it arrives.
    pub async fn open(&self, path: &str, accept: &str) -> anyhow::Result<Incoming> {
        let request = Request::builder().header(ACCEPT, accept);
        let response = self.send(request, path, Bytes::new()).await?;
        let status = response.status();
        let what = path.split('?').next().unwrap_or(path);
        ensure!(
            status.is_success(),
            "the Kubernetes API answers the request for {what} with {status}"
        );
        Ok(response.into_body())
    }

    /// Reads an object or a list of at most `max_bytes`.
    pub async fn get<T: DeserializeOwned>(
        &self,
        path: &str,
        accept: &str,
        max_bytes: usize,
    ) -> anyhow::Result<T> {
        let body = Limited::new(self.open(path, accept).await?, max_bytes);
        let body = body.collect().await.map_err(anyhow::Error::from_boxed)?;
        Ok(serde_json::from_slice(&body.to_bytes())?)
    }

    /// Sends a list of steps or an object to merge, and returns the status of the response.
    pub async fn patch(&self, path: &str, change: &Value) -> anyhow::Result<StatusCode> {
        let kind = if change.is_array() { "json" } else { "merge" };
        let request = Request::builder()
            .method("PATCH")
            .header(CONTENT_TYPE, format!("application/{kind}-patch+json"));
        let response = self.send(request, path, change.to_string().into()).await?;
        Ok(response.status())
    }

    /// Reads the token each time, because the kubelet renews it.
    async fn send(
        &self,
        request: Builder,
        path: &str,
        body: Bytes,
    ) -> anyhow::Result<Response<Incoming>> {
        let request = request
            .uri(format!("{}{path}", self.base))
            .header(
                AUTHORIZATION,
                format!("Bearer {}", account_file("token")?.trim()),
            )
            .body(
                Full::new(body)
                    .map_err(|never| match never {})
                    .boxed_unsync(),
            )?;
        Ok(Box::pin(self.client.send(request)).await?)
    }
}

pub(crate) fn variable(name: &str) -> anyhow::Result<String> {
    env::var(name).with_context(|| format!("{name} is not set"))
}

fn account_file(name: &str) -> anyhow::Result<String> {
    let path = Path::new(ACCOUNT).join(name);
    fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
}
