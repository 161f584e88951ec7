//! The table of commands. The control socket and the HTTP API carry each, after the same check of its role.

pub mod access;
pub mod blocks;
pub mod host;
pub mod removal;
pub mod settings;
pub mod view;

use std::sync::Arc;

use dfnode_node::ops::{OpError, Operation, Principal, Right};
use dfnode_record::{Role, SecretKey};
use dfnode_view::replies::{ContentList, DownloadList, Explained, HostList, Overview};
use hyper::Method;
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use self::access::{Adopt, GrantRole, Granted, KeyView, ListRoles, Resigned, RevokeRole};
use self::blocks::{AddBlock, BlockView, ListBlocks, RemoveBlock};
use self::host::{HostView, ListHosts, ReadAudit, Reload, RunCheckup, Stop};
use self::removal::RemoveFile;
use self::settings::{ListSettings, SetSetting, SettingView, UnsetSetting};
use self::view::{ExplainDownload, FindContent, FindDownloads, FindHosts, ShowCluster};
use crate::actor::Actor;
use crate::api::Route;
use crate::error::Error;
use crate::jobs::{self, CancelJob, Has, HasReply, JobView, ListJobs, ShowJob, StartJob};
use crate::parts::{Part, Parts};
pub use crate::record::Written;
use crate::record::audit::AuditLine;
use crate::record::sync;
use crate::shares::{
    self, FindShare, ListShares, Publish, Published, ShareVersion, ShareView, Unshare,
};

/// A request of an operator or a program.
pub trait Command: Serialize + DeserializeOwned + JsonSchema + Send + Sync + 'static {
    /// The name under which it travels over the control socket.
    const NAME: &'static str;
    /// The role that it requires. Without one, any user of this host may ask, and over HTTP a viewer.
    const ROLE: Option<Role>;
    /// The reply.
    type Reply: Serialize + DeserializeOwned + JsonSchema + Send + 'static;
}

/// A command on the control socket, with the key of its user.
#[derive(Debug, Serialize, Deserialize)]
pub struct WithKey<C> {
    /// The key, which the node forgets after it has signed.
    pub key: Option<SecretKey>,
    /// The command.
    pub command: C,
}

impl<C: Command> Operation for WithKey<C> {
    const NAME: &'static str = C::NAME;
    const RIGHT: Right = Right::Use;
    type Reply = Result<C::Reply, Error>;
}

/// Defines commands from rows of the form `name, method path: request => reply, role, handler;`.
macro_rules! commands {
    ($($name:literal, $method:ident $path:literal: $request:ty => $reply:ty, $role:expr, $handler:path;)*) => {
        $(impl Command for $request {
            const NAME: &'static str = $name;
            const ROLE: Option<Role> = $role;
            type Reply = $reply;
        })*

        /// Offers all commands on the control socket.
        pub(crate) fn offer_all(parts: &Arc<Parts>) {
            $(offer_command::<$request, _, _>(parts, $handler);)*
            offer_command(parts, shares::publish);
            offer_command(parts, shares::find);
            offer_operation::<shares::OfferFile, _, _>(parts, shares::offer_file);
            offer_operation::<removal::ObeyRemoval, _, _>(parts, removal::obey);
            offer_operation::<sync::PullRecord, _, _>(parts, sync::page);
            offer_operation::<jobs::JobsHere, _, _>(parts, jobs::jobs_here);
            offer_operation::<crate::view::Summarize, _, _>(parts, crate::view::summarize);
        }

        /// The commands as routes.
        pub(crate) fn routes() -> Vec<Route> {
            vec![$(Route::of::<$request, _, _>(Method::$method, $path, $handler)),*]
        }
    };
}

const VIEWER: Option<Role> = Some(Role::Viewer);
const OPERATOR: Option<Role> = Some(Role::Operator);
const ADMIN: Option<Role> = Some(Role::Admin);

commands! {
    "start-job",     POST   "/api/v1/jobs":                StartJob     => JobView,           OPERATOR, jobs::start_job;
    "list-jobs",     GET    "/api/v1/jobs":                ListJobs     => Vec<JobView>,      VIEWER,   jobs::list;
    "show-job",      GET    "/api/v1/jobs/{job}":          ShowJob      => JobView,           VIEWER,   jobs::show;
    "cancel-job",    DELETE "/api/v1/jobs/{job}":          CancelJob    => Written,           OPERATOR, jobs::cancel;
    "has",           POST   "/api/v1/has":                 Has          => HasReply,          None,     jobs::has;
    "list-shares",   GET    "/api/v1/shares":              ListShares   => Vec<ShareView>,    None,     shares::list;
    "unshare",       DELETE "/api/v1/shares":              Unshare      => Written,           None,     shares::unshare;
    "add-block",     POST   "/api/v1/blocks":              AddBlock     => Written,           OPERATOR, blocks::add;
    "list-blocks",   GET    "/api/v1/blocks":              ListBlocks   => Vec<BlockView>,    VIEWER,   blocks::list;
    "remove-block",  DELETE "/api/v1/blocks":              RemoveBlock  => Written,           OPERATOR, blocks::remove;
    "remove-file",   POST   "/api/v1/removals":            RemoveFile   => serde_json::Value, OPERATOR, removal::remove;
    "set-setting",   PUT    "/api/v1/settings/{key}":      SetSetting   => Written,           OPERATOR, settings::set;
    "unset-setting", DELETE "/api/v1/settings/{key}":      UnsetSetting => Written,           OPERATOR, settings::unset;
    "list-settings", GET    "/api/v1/settings":            ListSettings => Vec<SettingView>,  None,     settings::list;
    "grant-role",    POST   "/api/v1/roles":               GrantRole    => Granted,           ADMIN,    access::grant;
    "list-roles",    GET    "/api/v1/roles":               ListRoles    => Vec<KeyView>,      VIEWER,   access::list;
    "revoke-role",   POST   "/api/v1/roles/{name}/revoke": RevokeRole   => Resigned,          ADMIN,    access::revoke;
    "adopt",         POST   "/api/v1/adopt":               Adopt        => Resigned,          ADMIN,    access::adopt;
    "read-audit",    GET    "/api/v1/audit":               ReadAudit    => Vec<AuditLine>,    VIEWER,   host::audit;
    "list-hosts",    GET    "/api/v1/hosts":               ListHosts    => Vec<HostView>,     None,     host::list;
    "view-cluster",  GET    "/api/v1/cluster":             ShowCluster  => Overview,          None,     view::overview;
    "view-hosts",    GET    "/api/v1/cluster/hosts":       FindHosts    => HostList,          None,     view::hosts;
    "view-content",  GET    "/api/v1/cluster/content":     FindContent  => ContentList,       None,     view::content;
    "view-downloads", GET   "/api/v1/cluster/downloads":   FindDownloads => DownloadList,     None,     view::downloads;
    "view-download", GET    "/api/v1/cluster/downloads/{name}": ExplainDownload => Explained, None,     view::explain;
    "run-checkup",   POST   "/api/v1/checkup":             RunCheckup   => serde_json::Value, VIEWER,   host::checkup;
    "reload-host",   POST   "/api/v1/reload":              Reload       => serde_json::Value, ADMIN,    host::reload;
    "stop-host",     POST   "/api/v1/stop":                Stop         => serde_json::Value, ADMIN,    host::stop;
}

/// Gives the node a handler that does not keep steering alive.
fn offer<O: Operation, F>(
    parts: &Arc<Parts>,
    handler: impl Fn(Arc<Parts>, Principal, O) -> F + Send + Sync + 'static,
) where
    F: Future<Output = Result<O::Reply, OpError>> + Send + 'static,
{
    let weak = Arc::downgrade(parts);
    parts.record.cx.node.offer(move |who, request: O| {
        let parts = weak
            .upgrade()
            .filter(|parts| !parts.record.cx.stop.is_cancelled());
        let running = parts.map(|parts| Box::pin(handler(parts, who, request)));
        async move {
            running
                .ok_or_else(|| OpError::failed("the node is stopping"))?
                .await
        }
    });
}

fn offer_command<C: Command, P: Part, F>(parts: &Arc<Parts>, handler: fn(Arc<P>, Actor, C) -> F)
where
    F: Future<Output = Result<C::Reply, Error>> + Send + 'static,
{
    offer(
        parts,
        move |parts, who, WithKey::<C> { key, command }| async move {
            let actor = Actor::local(who, key);
            Ok(
                match C::ROLE.map(|role| actor.require(&parts.record, role, C::NAME)) {
                    Some(Err(refusal)) => Err(refusal),
                    Some(Ok(())) | None => handler(P::of(&parts), actor, command).await,
                },
            )
        },
    );
}

fn offer_operation<O: Operation, P: Part, F>(
    parts: &Arc<Parts>,
    handler: fn(Arc<P>, Principal, O) -> F,
) where
    F: Future<Output = Result<O::Reply, OpError>> + Send + 'static,
{
    offer(parts, move |parts, who, request| {
        handler(P::of(&parts), who, request)
    });
}

impl Command for FindShare {
    const NAME: &'static str = "find-share";
    const ROLE: Option<Role> = None;
    type Reply = Vec<ShareVersion>;
}

impl Command for Publish {
    const NAME: &'static str = "publish";
    const ROLE: Option<Role> = None;
    type Reply = Published;
}
