//! A row of the table of operations, and the macro with which each crate writes its rows.
//!
//! A row forgets the types of its request and reply, so that the code behind it is compiled only once.
//!
//! This module is internal to dfnode and has no stable interface.

use std::any::Any;
use std::fmt;
use std::net::SocketAddr;

use dfnode_api::principal::{Principal, Right};
use dfnode_http::Body;
use futures::future::BoxFuture;
use hyper::body::Incoming;
use hyper::{Request, Response};
use schemars::SchemaGenerator;
use serde_json::Value;

use super::operation::{Call, OpError, Operation};

/// Defines a crate's operations, and a function that makes their rows from the state that the handlers need.
///
/// A row has the form `name: request => reply, right, handler, METHOD path;`. One without types is only a route, and one
/// without a path has no route. Rows stand in groups, behind the function that joins a row, the state and a handler.
/// `request[field]` names the place of an open file that travels with the request.
///
/// Without the function and the groups, rows end with their right, and get their handlers from
/// [`Handle::offer`](crate::Handle::offer).
#[doc(hidden)]
#[macro_export]
macro_rules! operations {
    ($($name:literal: $request:ty $([$file:ident])? => $reply:ty, $right:ident;)*) => {
        $(impl $crate::ops::Operation for $request {
            const NAME: &'static str = $name;
            const RIGHT: $crate::ops::Right = $crate::ops::Right::$right;
            type Reply = $reply;
            $(fn file(&mut self) -> Option<&mut Option<std::sync::Arc<dfnode_base::untrusted_fd::UntrustedFd>>> {
                Some(&mut self.$file)
            })?
        })*
    };
    (
        $(#[$about:meta])* $visible:vis fn $rows:ident($state:ty);
        $($join:path {$(
            $(#[doc = $summary:literal])?
            $name:literal $(: $request:ty $([$file:ident])? => $reply:ty)?, $right:ident, $handler:path $(, $method:ident $path:expr)?;
        )*})*
    ) => {
        $crate::operations! { $($($($name: $request $([$file])? => $reply, $right;)?)*)* }

        $(#[$about])*
        $visible fn $rows(state: &$state) -> Vec<$crate::ops::row::Row> {
            vec![$($({
                let row = $crate::ops::row::Row::new($name, $crate::ops::Right::$right, concat!($($summary)?));
                $join(row$(.at(stringify!($method), $path))?, state, $handler)
            },)*)*]
        }
    };
}

/// A request or a reply of any type.
pub(super) type Erased = Box<dyn Any + Send>;
/// A handler that runs.
pub(super) type Running = BoxFuture<'static, Result<Erased, OpError>>;
/// Answers a request for a row's path, whatever its method. With `None`, the server answers as if the row were absent.
pub type Responder =
    Box<dyn Fn(&Row, HttpCall) -> Option<BoxFuture<'static, Response<Body>>> + Send + Sync>;

/// One thing that a node can be asked.
pub struct Row {
    /// The name under which it travels.
    pub name: &'static str,
    /// The right that it requires.
    pub right: Right,
    /// Whether a request may bring a key. The row's own functions then check the key's role.
    pub takes_key: bool,
    /// Its HTTP method and path. A segment in braces stands for a field of the request.
    pub route: Option<(&'static str, &'static str)>,
    /// Answers the route.
    pub responder: Option<Responder>,
    /// Describes the route for `OpenAPI`.
    pub describe: Option<fn(&Self, &mut SchemaGenerator) -> Value>,
    /// A sentence that takes the place of `describe`. It may be empty.
    pub summary: &'static str,
    pub(super) handler: Option<Handler>,
}

/// Runs an operation for the program, the control socket and members.
pub(super) struct Handler {
    pub(super) decode: fn(Call) -> Result<Erased, OpError>,
    pub(super) run: Box<dyn Fn(Principal, Erased) -> Result<Running, OpError> + Send + Sync>,
    pub(super) encode: fn(Erased) -> Result<Value, OpError>,
}

/// A request to the HTTP server.
#[derive(Debug)]
pub struct HttpCall {
    /// The request.
    pub request: Request<Incoming>,
    /// The fields in its path, still percent-encoded.
    pub fields: Vec<(String, String)>,
    /// Its sender.
    pub client: ClientConnection,
}

/// The other end of a connection to the HTTP server.
#[derive(Debug, Clone, Copy)]
pub struct ClientConnection {
    /// Its address.
    pub addr: SocketAddr,
    /// Whether the connection is encrypted.
    pub has_tls: bool,
}

impl Row {
    /// A row that answers nobody yet.
    pub fn new(name: &'static str, right: Right, summary: &'static str) -> Self {
        Self {
            name,
            right,
            takes_key: false,
            route: None,
            responder: None,
            describe: None,
            summary: summary.trim(),
            handler: None,
        }
    }

    /// Sets the route.
    #[must_use]
    pub const fn at(mut self, method: &'static str, path: &'static str) -> Self {
        self.route = Some((method, path));
        self
    }

    /// Sets the handler, which may fail before it starts.
    #[must_use]
    pub fn handled_by<O: Operation, F>(
        mut self,
        handler: impl Fn(Principal, O) -> Result<F, OpError> + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<O::Reply, OpError>> + Send + 'static,
    {
        debug_assert_eq!(self.name, O::NAME, "the handler is another row's");
        self.handler = Some(Handler {
            decode: |call| {
                let mut request: O = serde_json::from_value(call.request)?;
                if let Some(place) = request.file() {
                    *place = call.file;
                }
                Ok(Box::new(request))
            },
            run: Box::new(move |who, request| {
                Ok(erase(Box::pin(handler(who, restore(request)?)?)))
            }),
            encode: encode::<O::Reply>,
        });
        self
    }

    /// What the principal needs. Any user of this host may show a key.
    pub(super) const fn right_of_principal(&self) -> Right {
        if self.takes_key && !matches!(self.right, Right::Manage | Right::Member) {
            Right::Use
        } else {
            self.right
        }
    }
}

impl fmt::Debug for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Row({})", self.name)
    }
}

fn erase<R: Send + 'static>(running: BoxFuture<'static, Result<R, OpError>>) -> Running {
    Box::pin(async { Ok(Box::new(running.await?) as Erased) })
}

fn encode<R: serde::Serialize + 'static>(reply: Erased) -> Result<Value, OpError> {
    Ok(serde_json::to_value(restore::<R>(reply)?)?)
}

/// Gives a request or a reply its type back.
pub(super) fn restore<T: 'static>(erased: Erased) -> Result<T, OpError> {
    let typed = erased.downcast().map(|typed| *typed);
    typed.map_err(|_| OpError::failed("two operations have one name"))
}
