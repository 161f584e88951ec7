//! The paths at which the listener stands for a hub, such as `HF_ENDPOINT=http://127.0.0.1:65001/hf`.

use std::sync::Arc;

use dfnode_http::Body;
use dfnode_source::hubs::Hub;
use hyper::header::{HOST, HeaderMap};
use hyper::{Request, Response, StatusCode, Uri};
use url::{Position, Url};

use crate::accept::hub_response_rewrite::{RequestFacts, path_at_hub};
use crate::accept::{mirror_links, routing};
use crate::context::ProxyContext;
use crate::error_response;
use crate::tools::HubSite;

/// One of those paths.
pub(super) struct Endpoint {
    path: &'static str,
    site: HubSite,
}

impl Endpoint {
    /// The endpoint that `uri` lies below, if any.
    pub(super) fn of(shared: &ProxyContext, uri: &Uri) -> Option<Self> {
        let servers = shared.servers();
        let mut endpoints = servers.endpoints().into_iter();
        let (path, site) = endpoints.find(|(path, _)| below(uri.path(), path).is_some())?;
        let site = site.clone();
        Some(Self { path, site })
    }

    /// Sends the request to the hub, and keeps the links of its response on this endpoint.
    pub(super) async fn serve(
        &self,
        shared: &Arc<ProxyContext>,
        mut request: Request<Body>,
    ) -> Response<Body> {
        let host = request.headers_mut().remove(HOST);
        let host = host.and_then(|host| host.to_str().ok().map(str::to_owned));
        let host = host.unwrap_or_else(|| shared.listen.to_string());
        let (uri, origin) = (request.uri().clone(), &self.site.origin);
        let rest = below(uri.path(), self.path).filter(|rest| !rest.is_empty());
        let query = uri.query().map(|query| format!("?{query}"));
        let (rest, query) = (rest.unwrap_or("/"), query.unwrap_or_default());
        let library =
            (self.site.hub == Hub::HuggingFace).then(|| RequestFacts::prepare(rest, &mut request));
        let rest = if library.is_some() {
            path_at_hub(rest)
        } else {
            rest
        };
        let target = format!("{}{rest}{query}", self.site.prefix);
        let (Some(asked), Ok(target)) = (origin.url(&target), target.parse::<Uri>()) else {
            return error_response::error(StatusCode::BAD_REQUEST, "the path is invalid");
        };
        *request.uri_mut() = target;
        let mut answer = Box::pin(routing::serve(shared, origin, request)).await;
        if let Some(library) = library {
            let endpoint = format!("http://{host}{}", self.path);
            answer = Box::pin(library.adapt(answer, &self.site.endpoint, &endpoint)).await;
        }
        if self
            .translate(answer.headers_mut(), &asked, &host)
            .is_none()
        {
            let host = &origin.authority;
            return error_response::unreachable(&format!("{host} refers to an invalid URL"));
        }
        // If the client is a node, `Via` tells it not to use the task that this node serves. Each would wait for the
        // other.
        shared.node.routes().via().add_to(answer.headers_mut());
        answer
    }

    fn translate(&self, headers: &mut HeaderMap, asked: &Url, host: &str) -> Option<()> {
        mirror_links::rewrite(headers, |reference, may_use_mirror| {
            let target = asked.join(reference).ok()?;
            let is_absolute = Url::parse(reference).is_ok();
            let is_here = may_use_mirror && target.origin() == asked.origin();
            let rest = below(target.path(), &self.site.prefix).filter(|_| is_here);
            let (path, end) = (self.path, &target[Position::AfterPath..]);
            Some(match rest {
                Some(rest) if is_absolute => format!("http://{host}{path}{rest}{end}"),
                // Clients follow only such a redirect with their token.
                Some(rest) => format!("{path}{rest}{end}"),
                // A signature may cover the exact bytes.
                None if is_absolute => reference.to_owned(),
                None => target.into(),
            })
        })
    }
}

/// The rest of `path`, if that is `prefix` or lies below it.
fn below<'a>(path: &'a str, prefix: &str) -> Option<&'a str> {
    let rest = path.strip_prefix(prefix)?;
    (rest.is_empty() || rest.starts_with('/')).then_some(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_hubs_own_links_lead_through_the_endpoint() {
        let site = HubSite::new(Hub::HuggingFace, &"https://h/at".parse().unwrap());
        let endpoint = Endpoint { path: "/hf", site };
        let asked = "https://h/at/api/x".parse().unwrap();
        for (name, sent, expected) in [
            ("location", "/at/o/r?a=1", "/hf/o/r?a=1"),
            ("location", "/atlas", "https://h/atlas"),
            ("location", "https://cdn/at/%7e?s", "https://cdn/at/%7e?s"),
            (
                "link",
                "<https://h/at/api/x?cursor=2>; rel=\"next\"",
                "<http://me:1/hf/api/x?cursor=2>; rel=\"next\"",
            ),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(name, sent.parse().unwrap());
            endpoint.translate(&mut headers, &asked, "me:1").unwrap();
            assert_eq!(headers[name], expected);
        }
    }
}
