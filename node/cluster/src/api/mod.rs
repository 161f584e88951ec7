//! The routes of the HTTP API that take a token. Those of the cluster's view also do without one.
//!
//! A route's request is one JSON object, made of its body, its query and the names in its path.

pub(crate) mod harbor;
mod openapi;
pub(crate) mod tls;

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dfnode_http::Body;
use dfnode_node::hooks::{Api, ApiClient};
use dfnode_record::{Role, SecretKey};
use dfnode_source::parent::protocol::ROUTE as CONTENT_PATH;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{
    AUTHORIZATION, CACHE_CONTROL, CONTENT_TYPE, HeaderMap, HeaderValue, WWW_AUTHENTICATE,
};
use hyper::http::request;
use hyper::{Method, Request, Response, StatusCode};
use percent_encoding::percent_decode_str;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use tokio::time::timeout;
use url::form_urlencoded;

use crate::actor::Actor;
use crate::commands::{self, Command};
use crate::error::Error;
use crate::parent::Children;
use crate::parts::{Part, Parts};

const OPENAPI_PATH: &str = "/api/v1/openapi.json";
/// The routes from here down show private names only with a token, and the rest to anybody.
const OPEN_PREFIX: &str = "/api/v1/cluster";
const MAX_BODY_BYTES: usize = 256 * 1024;
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

type Handler =
    Box<dyn Fn(Arc<Parts>, Actor, Value) -> BoxFuture<'static, Result<Value, Error>> + Send + Sync>;

/// One method of one path.
pub(crate) struct Route {
    name: &'static str,
    method: Method,
    /// A segment in braces stands for a field of the request.
    path: &'static str,
    role: Role,
    handler: Handler,
    /// The schemas of its request and its reply.
    schemas: fn(&mut SchemaGenerator) -> [Schema; 2],
}

impl Route {
    pub(crate) fn of<C: Command, P: Part, F>(
        method: Method,
        path: &'static str,
        handler: fn(Arc<P>, Actor, C) -> F,
    ) -> Self
    where
        F: Future<Output = Result<C::Reply, Error>> + Send + 'static,
    {
        Self::new(
            C::NAME,
            method,
            path,
            C::ROLE.unwrap_or(Role::Viewer),
            handler,
        )
    }

    fn new<P: Part, Q, R, F>(
        name: &'static str,
        method: Method,
        path: &'static str,
        role: Role,
        handler: fn(Arc<P>, Actor, Q) -> F,
    ) -> Self
    where
        Q: DeserializeOwned + JsonSchema + Send + 'static,
        R: Serialize + JsonSchema,
        F: Future<Output = Result<R, Error>> + Send + 'static,
    {
        let handler: Handler = Box::new(move |parts, actor, request| {
            Box::pin(async move {
                let request = serde_json::from_value(request)?;
                Ok(serde_json::to_value(
                    handler(P::of(&parts), actor, request).await?,
                )?)
            })
        });
        let schemas = |generator: &mut SchemaGenerator| {
            [Q::json_schema(generator), generator.subschema_for::<R>()]
        };
        Self {
            name,
            method,
            path,
            role,
            handler,
            schemas,
        }
    }

    fn is_open(&self) -> bool {
        self.path.starts_with(OPEN_PREFIX)
    }

    /// The fields that `path` gives, if it is this route's.
    fn fields_of(&self, path: &str) -> Option<Map<String, Value>> {
        let (mut fields, mut given) = (Map::new(), path.split('/'));
        for wanted in self.path.split('/') {
            let given = given.next()?;
            if let Some(name) = wanted.strip_prefix('{').and_then(|it| it.strip_suffix('}')) {
                fields.insert(
                    name.to_owned(),
                    percent_decode_str(given).decode_utf8_lossy().into(),
                );
            } else if wanted != given {
                return None;
            }
        }
        given.next().is_none().then_some(fields)
    }
}

fn all_routes() -> Vec<Route> {
    commands::routes()
        .into_iter()
        .chain(harbor::routes())
        .collect()
}

/// The routes of one daemon.
pub(crate) struct Routes {
    parts: Arc<Parts>,
    table: Vec<Route>,
    children: Children,
}

impl Routes {
    pub(crate) fn new(parts: Arc<Parts>) -> Self {
        Self {
            children: Children::new(Arc::clone(&parts.jobs)),
            parts,
            table: all_routes(),
        }
    }

    async fn respond(
        &self,
        request: Request<Incoming>,
        client: ApiClient,
    ) -> Result<Response<Body>, Error> {
        let (head, body) = request.into_parts();
        if head.uri.path() == OPENAPI_PATH {
            return Ok(json_response(
                StatusCode::OK,
                &openapi::describe(&self.table),
            ));
        }
        if head.uri.path() == CONTENT_PATH && head.method == Method::GET {
            let actor = authenticate(&head.headers, client)?;
            return self.children.respond(&actor, &head).await;
        }
        let mut routes = self
            .table
            .iter()
            .filter(|route| route.method == head.method);
        let Some((route, fields)) =
            routes.find_map(|route| Some((route, route.fields_of(head.uri.path())?)))
        else {
            let error = format!(
                "this path takes no {}; {OPENAPI_PATH} describes it",
                head.method
            );
            return Ok(json_response(
                StatusCode::METHOD_NOT_ALLOWED,
                &json!({"error": error}),
            ));
        };
        let actor = if route.is_open() && !head.headers.contains_key(AUTHORIZATION) {
            Actor::anonymous(client.addr)
        } else {
            let actor = authenticate(&head.headers, client)?;
            actor.require(&self.parts.record, route.role, route.name)?;
            actor
        };
        let body = timeout(BODY_TIMEOUT, Limited::new(body, MAX_BODY_BYTES).collect()).await;
        let broken = || {
            Error::Invalid(format!(
                "the body is incomplete, or longer than {MAX_BODY_BYTES} bytes"
            ))
        };
        let body = body
            .ok()
            .and_then(Result::ok)
            .ok_or_else(broken)?
            .to_bytes();
        let running = (route.handler)(Arc::clone(&self.parts), actor, merge(&head, &body, fields)?);
        Ok(json_response(StatusCode::OK, &running.await?))
    }
}

impl Api for Routes {
    fn takes(&self, path: &str) -> bool {
        [OPENAPI_PATH, CONTENT_PATH].contains(&path)
            || self
                .table
                .iter()
                .any(|route| route.fields_of(path).is_some())
    }

    fn answer(
        self: Arc<Self>,
        request: Request<Incoming>,
        client: ApiClient,
    ) -> BoxFuture<'static, Response<Body>> {
        async move {
            self.respond(request, client)
                .await
                .unwrap_or_else(|error| error_response(&error))
        }
        .boxed()
    }
}

/// Reads a client's token. It is the bearer's, or the password of any user.
pub(crate) fn authenticate(headers: &HeaderMap, client: ApiClient) -> Result<Actor, Error> {
    if !client.has_tls && !client.addr.ip().to_canonical().is_loopback() {
        return Err(Error::Forbidden(
            "a token from another host is taken only over TLS; give the node --status-cert and --status-key, and use https".to_owned(),
        ));
    }
    let header = headers
        .get(AUTHORIZATION)
        .and_then(|value| value.to_str().ok()?.split_once(' '));
    let token = header.and_then(
        |(scheme, value)| match scheme.to_ascii_lowercase().as_str() {
            "bearer" => Some(value.to_owned()),
            "basic" => Some(
                String::from_utf8(STANDARD.decode(value.trim()).ok()?)
                    .ok()?
                    .split_once(':')?
                    .1
                    .to_owned(),
            ),
            _ => None,
        },
    );
    let missing = || {
        Error::Unauthenticated(
            "send `Authorization: Bearer TOKEN`; `dfnode access grant` makes a token".to_owned(),
        )
    };
    let key = token.ok_or_else(missing)?.parse::<SecretKey>();
    Ok(Actor::remote(
        client.addr,
        key.map_err(|error| Error::Unauthenticated(error.to_string()))?,
    ))
}

fn merge(head: &request::Parts, body: &[u8], fields: Map<String, Value>) -> Result<Value, Error> {
    let mut request = if body.is_empty() {
        Map::new()
    } else {
        serde_json::from_slice(body)?
    };
    let query = form_urlencoded::parse(head.uri.query().unwrap_or_default().as_bytes());
    request.extend(query.map(|(name, value)| (name.into_owned(), value.into())));
    request.extend(fields);
    Ok(request.into())
}

pub(crate) fn error_response(error: &Error) -> Response<Body> {
    let status = match error {
        Error::Invalid(_) => StatusCode::BAD_REQUEST,
        Error::Unauthenticated(_) => StatusCode::UNAUTHORIZED,
        Error::Forbidden(_) => StatusCode::FORBIDDEN,
        Error::NotFound(_) => StatusCode::NOT_FOUND,
        Error::Source(..) => StatusCode::BAD_GATEWAY,
        Error::Failed(_) => StatusCode::INTERNAL_SERVER_ERROR,
    };
    let mut response = json_response(status, &json!({"error": error.to_string()}));
    if status == StatusCode::UNAUTHORIZED {
        response
            .headers_mut()
            .insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    response
}

fn json_response(status: StatusCode, value: &Value) -> Response<Body> {
    let body = Full::from(format!("{value}\n")).map_err(|never| match never {});
    let mut response = Response::new(body.boxed_unsync());
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
