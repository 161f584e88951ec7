//! Joins a handler to its row, for the control socket and for HTTP. Rows hold only weak references, so they do not keep
//! the cluster's parts alive.
//!
//! These functions are compiled once for each row, so they only convert types.

use std::future::ready;
use std::sync::{Arc, Weak};

use dfnode_node::ops::row::Row;
use dfnode_node::ops::{OpError, Operation, Principal};
use dfnode_record::SecretKey;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use hyper::StatusCode;
use schemars::JsonSchema;
use schemars::generate::SchemaSettings;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::api::{self, AuthorizedRequest, ResponseFuture, openapi};
use crate::command_author::Actor;
use crate::error::Error;
use crate::handler_state::{FromHandlerState, HandlerState};

type Running<R> = BoxFuture<'static, Result<R, Error>>;

/// A command on the control socket, with the key of its user.
#[derive(Debug, Serialize, Deserialize)]
pub struct WithKey<C> {
    /// The key, which the node forgets after it has signed.
    pub key: Option<SecretKey>,
    /// The command.
    pub command: C,
}

/// A command, which may bring a key over the control socket or a token over HTTP.
pub(super) fn with_key<P: FromHandlerState, C, R, F>(
    row: Row,
    parts: &Weak<HandlerState>,
    handler: fn(Arc<P>, Actor, C) -> F,
) -> Row
where
    WithKey<C>: Operation<Reply = Result<R, Error>>,
    C: DeserializeOwned + JsonSchema + 'static,
    R: Serialize + JsonSchema + Send + 'static,
    F: Future<Output = Result<R, Error>> + Send + 'static,
{
    let (name, right, weak) = (row.name, row.right, Weak::clone(parts));
    http_only(row, parts, handler).handled_by(move |who, WithKey::<C> { key, command }| {
        let (parts, actor) = (running(&weak)?, Actor::local(who, key));
        let admitted = actor.admit(&parts.record, right, name);
        Ok(reply(
            admitted.map(|()| handler(P::of(&parts), actor, command).boxed()),
        ))
    })
}

/// An operation for which the principal alone counts.
pub(super) fn without_key<P: FromHandlerState, O: Operation, F>(
    row: Row,
    parts: &Weak<HandlerState>,
    handler: fn(Arc<P>, Principal, O) -> F,
) -> Row
where
    F: Future<Output = Result<O::Reply, OpError>> + Send + 'static,
{
    let weak = Weak::clone(parts);
    row.handled_by(move |who, request| Ok(handler(P::of(&*running(&weak)?), who, request)))
}

/// A route whose request and reply are JSON.
pub(super) fn http_only<P: FromHandlerState, C, R, F>(
    mut row: Row,
    parts: &Weak<HandlerState>,
    handler: fn(Arc<P>, Actor, C) -> F,
) -> Row
where
    C: DeserializeOwned + JsonSchema + 'static,
    R: Serialize + JsonSchema + 'static,
    F: Future<Output = Result<R, Error>> + Send + 'static,
{
    row.describe = Some(|row, generator| {
        openapi::operation(
            row,
            C::json_schema(generator),
            generator.subschema_for::<R>(),
        )
    });
    let start = move |parts: &HandlerState, actor, request| {
        let request = serde_json::from_value(request)?;
        Ok(as_json(handler(P::of(parts), actor, request).boxed()))
    };
    api::serve_json(row, parts, Arc::new(start))
}

/// The route that sends bytes to a child cluster.
pub(super) fn for_children(
    mut row: Row,
    parts: &Weak<HandlerState>,
    handler: fn(AuthorizedRequest) -> ResponseFuture,
) -> Row {
    row.describe = Some(|_, _| crate::child_clusters::describe());
    api::serve(row, parts, Box::new(handler))
}

/// The route that describes `rows` to anybody, whatever the method.
pub(super) fn description(mut row: Row, parts: &Weak<HandlerState>, rows: fn() -> Vec<Row>) -> Row {
    let weak = Weak::clone(parts);
    row.responder = Some(Box::new(move |_, _| {
        weak.upgrade()?;
        let text = openapi::describe(&rows(), SchemaSettings::draft2020_12());
        Some(ready(api::json_response(StatusCode::OK, &text)).boxed())
    }));
    row
}

fn running(parts: &Weak<HandlerState>) -> Result<Arc<HandlerState>, OpError> {
    let parts = parts
        .upgrade()
        .filter(|parts| !parts.record.cx.stop.is_cancelled());
    parts.ok_or_else(OpError::stopping)
}

/// On the control socket, a refusal is part of the reply.
async fn reply<R>(started: Result<Running<R>, Error>) -> Result<Result<R, Error>, OpError> {
    Ok(async { started?.await }.await)
}

fn as_json<R: Serialize + 'static>(running: Running<R>) -> Running<Value> {
    Box::pin(async { Ok(serde_json::to_value(running.await?)?) })
}
