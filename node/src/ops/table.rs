//! The table of a running node. It finds a row by its name or its route, checks the right, and starts the handler.

use std::collections::BTreeMap;
use std::sync::Arc;

use dfnode_api::principal::{Principal, Right};
use futures::future::BoxFuture;
use matchit::Router;
use parking_lot::RwLock;
use serde_json::Value;

use super::operation::{Call, OpError, Operation, require};
use super::row::{Erased, Row, Running, restore};

/// The rows of the node, and of all that runs beside it.
#[derive(Default)]
pub(crate) struct Table(RwLock<RowLookup>);

#[derive(Default)]
struct RowLookup {
    by_name: BTreeMap<&'static str, Arc<Row>>,
    /// The rows of each path, by method.
    by_path: BTreeMap<&'static str, BTreeMap<&'static str, Arc<Row>>>,
    /// Leads to the keys of `by_path`.
    router: Router<&'static str>,
}

/// The row for an HTTP request, and the fields in its path.
type RouteMatch = (Arc<Row>, Vec<(String, String)>);

impl Table {
    /// Adds rows, which replace those with the same name or route.
    pub(crate) fn add(&self, rows: Vec<Row>) {
        let index = &mut *self.0.write();
        for row in rows.into_iter().map(Arc::new) {
            if let Some((method, path)) = row.route {
                let methods = index.by_path.entry(path).or_insert_with(|| {
                    // The router takes no empty field, so that case is a route of its own.
                    let emptied =
                        split_at_field(path).map(|[before, _, after]| [before, after].concat());
                    for pattern in emptied.into_iter().chain([path.to_owned()]) {
                        index
                            .router
                            .insert(pattern, path)
                            .expect("no two paths overlap");
                    }
                    BTreeMap::new()
                });
                methods.insert(method, Arc::clone(&row));
            }
            if row.handler.is_some() {
                index.by_name.insert(row.name, row);
            }
        }
    }

    /// Runs an operation for `who`.
    pub(crate) async fn call<O: Operation>(
        &self,
        who: Principal,
        request: O,
    ) -> Result<O::Reply, OpError> {
        restore(
            self.start(who, O::NAME, O::RIGHT, Box::new(request))?
                .await?,
        )
    }

    /// Like [`Self::call`], for a request that came as JSON.
    pub(crate) fn perform(
        &self,
        who: Principal,
        call: Call,
    ) -> BoxFuture<'_, Result<Value, OpError>> {
        Box::pin(async move {
            let row = self.row(&call.name);
            let Some(Row {
                name,
                right,
                handler: Some(handler),
                ..
            }) = row.as_deref()
            else {
                return Err(OpError::too_old(&call.name));
            };
            let running = self.start(who, name, *right, (handler.decode)(call)?)?;
            (handler.encode)(running.await?)
        })
    }

    /// Finds the row of a route. If the path takes only other methods, one of its rows words the refusal.
    pub(crate) fn route(&self, method: &str, path: &str) -> Option<RouteMatch> {
        let index = self.0.read();
        let found = index.router.at(path).ok()?;
        let methods = index.by_path.get(found.value)?;
        let row = methods.get(method).or_else(|| methods.values().next())?;
        let empty = split_at_field(found.value).filter(|_| found.params.is_empty());
        let fields = found
            .params
            .iter()
            .chain(empty.map(|[_, name, _]| (name, "")));
        let fields = fields.map(|(name, value)| (name.to_owned(), value.to_owned()));
        Some((Arc::clone(row), fields.collect()))
    }

    /// Every call ends here. `right` counts if the node lacks the row.
    fn start(
        &self,
        who: Principal,
        name: &str,
        right: Right,
        request: Erased,
    ) -> Result<Running, OpError> {
        let row = self.row(name);
        require(who, row.as_deref().map_or(right, Row::right_of_principal))?;
        let handler = row.as_ref().and_then(|row| row.handler.as_ref());
        (handler.ok_or_else(|| OpError::too_old(name))?.run)(who, request)
    }

    fn row(&self, name: &str) -> Option<Arc<Row>> {
        self.0.read().by_name.get(name).cloned()
    }
}

/// Splits a path at the braces of its only field.
fn split_at_field(path: &str) -> Option<[&str; 3]> {
    path.split(['{', '}']).collect::<Vec<_>>().try_into().ok()
}

#[cfg(test)]
mod tests {
    use dfnode_api::get::Caller;
    use dfnode_gossip::PeerId;

    use super::*;
    use crate::ops::StopNode;

    #[test]
    fn a_route_gives_its_row_and_fields() {
        let row = |name, method, path| Row::new(name, Right::View, "").at(method, path);
        let table = Table::default();
        table.add(vec![
            row("list", "GET", "/jobs"),
            row("show", "GET", "/jobs/{job}"),
            row("cancel", "DELETE", "/jobs/{job}"),
            row("revoke", "POST", "/roles/{name}/revoke"),
        ]);
        for (method, path, expected) in [
            ("GET", "/jobs", Some("list []")),
            ("PUT", "/jobs", Some("list []")),
            ("GET", "/jobs/a%2Fb", Some(r#"show [("job", "a%2Fb")]"#)),
            ("DELETE", "/jobs/7", Some(r#"cancel [("job", "7")]"#)),
            ("GET", "/jobs/", Some(r#"show [("job", "")]"#)),
            ("POST", "/roles//revoke", Some(r#"revoke [("name", "")]"#)),
            ("GET", "/jobs/7/", None),
            ("GET", "/jobs//", None),
            ("GET", "//jobs", None),
            ("POST", "/roles/a", None),
            ("CONNECT", "", None),
        ] {
            let found = table.route(method, path);
            let found = found.map(|(row, fields)| format!("{} {fields:?}", row.name));
            assert_eq!(found.as_deref(), expected, "{method} {path}");
        }
    }

    #[tokio::test]
    async fn only_users_may_show_a_key() {
        let user = Principal::User(Caller { uid: 1000 });
        let peer = Principal::Peer(PeerId::from_bytes([1; 32]));
        for (right, takes_key, who, is_run) in [
            (Right::AdminRole, true, user, true),
            (Right::AdminRole, false, user, false),
            (Right::AdminRole, true, peer, false),
            (Right::View, true, Principal::Viewer, false),
            (Right::Manage, true, user, false),
        ] {
            let mut row = Row::new(StopNode::NAME, right, "");
            row.takes_key = takes_key;
            let table = Table::default();
            table.add(vec![row.handled_by(|_, StopNode| Ok(async { Ok(()) }))]);
            let reply = table.perform(who, Call::of(&StopNode).unwrap()).await;
            assert_eq!(reply.is_ok(), is_run, "{right:?} {takes_key} {who:?}");
        }
    }
}
