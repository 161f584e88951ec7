//! The cluster's rows of the node's table of operations. The control socket, the HTTP API, its `OpenAPI` description and
//! the console's types follow from them.

mod block_scope;
pub mod blocks;
pub mod desired_state;
mod handlers;
pub mod members_and_daemon;
pub mod removal;
pub mod removal_fanout;
pub mod roles;
mod setting_rollout;
pub mod settings;
pub mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dfnode_node::internal_api::OfferedVersion;
use dfnode_node::ops::row::Row;
use dfnode_node::ops::{Removed, own_rows};
use dfnode_record::PullReply;
use dfnode_source::parent::protocol::ROUTE as CONTENT_PATH;
use dfnode_view::Summary;
use dfnode_view::problems::Problem;
use dfnode_view::replies::{ContentList, DownloadList, Explained, HostList, Overview};
use serde_json::Value;

use self::blocks::{AddBlock, BlockChange, BlockView, ListBlocks, RemoveBlock};
use self::desired_state::{Applied, Apply, StartWishedPin};
pub use self::handlers::WithKey;
use self::members_and_daemon::{HostView, ListHosts, ReadAudit, Reload, RunCheckup, Stop};
use self::removal::{ObeyRemoval, RemoveFile, RemoveFromLocalCache, RemovedHere};
use self::removal_fanout::ObeyEntry;
use self::roles::{Adopt, GrantRole, Granted, KeyView, ListRoles, Resigned, RevokeRole};
use self::setting_rollout::{HostEffect, ObeySetting};
use self::settings::{ListSettings, SetSetting, SettingChange, SettingView, UnsetSetting};
use self::view::{
    ExplainDownload, FindContent, FindDownloads, FindHosts, ListProblems, ShowCluster,
};
use crate::api::{self, harbor, openapi};
use crate::error::Error;
use crate::handler_state::HandlerState;
use crate::jobs::{
    self, CancelJob, Has, HasReply, HostJobState, JobProgressQuery, JobView, ListJobs, ReadClock,
    ServePinnedVersion, ShowJob, StartJob, TryLogin,
};
use crate::members::declined_jobs::{self, ListDeclined};
use crate::members::label_set::LabelSet;
use crate::members::label_sync::{self, PullLabels};
pub use crate::record::Written;
use crate::record::audit::AuditLine;
use crate::record::list_sync::{self, PullList};
use crate::record::removals::Outcome;
use crate::record::sync::{self, PullRecord};
use crate::shares::{
    self, CheckImage, FindShare, ListShares, OfferFile, OfferFileReply, Publish, Published,
    ShareVersion, ShareView, Unshare,
};
use crate::view::{SummaryRequest, summarize};
use crate::volumes::{self, ListVolumes, PrepareVolume, ReleaseVolume, VolumeState};

type Reply<T> = Result<T, Error>;

// Other releases read these names and the JSON of these types, so a released row never changes. Over HTTP, `Use` needs a
// viewer's token and `View` needs none.
dfnode_node::operations! {
    pub(crate) fn rows(Weak<HandlerState>);

    handlers::with_key {
        "start-job":      WithKey<StartJob>        => Reply<JobView>,           OperatorRole, jobs::start_job, POST "/api/v1/jobs";
        "list-jobs":      WithKey<ListJobs>        => Reply<Vec<JobView>>,      ViewerRole,   jobs::list,      GET "/api/v1/jobs";
        "show-job":       WithKey<ShowJob>         => Reply<JobView>,           ViewerRole,   jobs::show,      GET "/api/v1/jobs/{job}";
        "cancel-job":     WithKey<CancelJob>       => Reply<Written>,           OperatorRole, jobs::cancel,    DELETE "/api/v1/jobs/{job}";
        "has":            WithKey<Has>             => Reply<HasReply>,          Use,          jobs::has,       POST "/api/v1/has";
        "try-login":      WithKey<TryLogin>        => Reply<()>,                Use,          jobs::try_login;
        "list-shares":    WithKey<ListShares>      => Reply<Vec<ShareView>>,    Use,          shares::list,    GET "/api/v1/shares";
        "unshare":        WithKey<Unshare>         => Reply<Written>,           Use,          shares::unshare, DELETE "/api/v1/shares";
        "publish":        WithKey<Publish>         => Reply<Published>,         Use,          shares::publish;
        "find-share":     WithKey<FindShare>       => Reply<Vec<ShareVersion>>, Use,          shares::find;
        "check-image":    WithKey<CheckImage>      => Reply<Duration>,          Use,          shares::check_image;
        "add-block":      WithKey<AddBlock>        => Reply<BlockChange>,       OperatorRole, blocks::add,     POST "/api/v1/blocks";
        "list-blocks":    WithKey<ListBlocks>      => Reply<Vec<BlockView>>,    ViewerRole,   blocks::list,    GET "/api/v1/blocks";
        "remove-block":   WithKey<RemoveBlock>     => Reply<BlockChange>,       OperatorRole, blocks::remove,  DELETE "/api/v1/blocks";
        "remove-file":    WithKey<RemoveFile>      => Reply<Value>,             OperatorRole, removal::remove, POST "/api/v1/removals";
        "set-setting":    WithKey<SetSetting>      => Reply<SettingChange>,     OperatorRole, settings::set,   PUT "/api/v1/settings/{key}";
        "unset-setting":  WithKey<UnsetSetting>    => Reply<Written>,           OperatorRole, settings::unset, DELETE "/api/v1/settings/{key}";
        "list-settings":  WithKey<ListSettings>    => Reply<Vec<SettingView>>,  Use,          settings::list,  GET "/api/v1/settings";
        "grant-role":     WithKey<GrantRole>       => Reply<Granted>,           AdminRole,    roles::grant,   POST "/api/v1/roles";
        "list-roles":     WithKey<ListRoles>       => Reply<Vec<KeyView>>,      ViewerRole,   roles::list,    GET "/api/v1/roles";
        "revoke-role":    WithKey<RevokeRole>      => Reply<Resigned>,          AdminRole,    roles::revoke,  POST "/api/v1/roles/{name}/revoke";
        "adopt":          WithKey<Adopt>           => Reply<Resigned>,          AdminRole,    roles::adopt,   POST "/api/v1/adopt";
        "apply":          WithKey<Apply>           => Reply<Applied>,           ViewerRole,   desired_state::apply;
        "apply-pin":      WithKey<StartWishedPin>  => Reply<JobView>,           OperatorRole, desired_state::start_pin;
        "read-audit":     WithKey<ReadAudit>       => Reply<Vec<AuditLine>>,    ViewerRole,   members_and_daemon::audit,     GET "/api/v1/audit";
        "list-hosts":     WithKey<ListHosts>       => Reply<Vec<HostView>>,     Use,          members_and_daemon::list,      GET "/api/v1/hosts";
        "list-problems":  WithKey<ListProblems>    => Reply<Vec<Problem>>,      View,         view::problems;
        "view-cluster":   WithKey<ShowCluster>     => Reply<Overview>,          View,         view::overview,  GET "/api/v1/cluster";
        "view-hosts":     WithKey<FindHosts>       => Reply<HostList>,          View,         view::hosts,     GET "/api/v1/cluster/hosts";
        "view-content":   WithKey<FindContent>     => Reply<ContentList>,       View,         view::content,   GET "/api/v1/cluster/content";
        "view-downloads": WithKey<FindDownloads>   => Reply<DownloadList>,      View,         view::downloads, GET "/api/v1/cluster/downloads";
        "view-download":  WithKey<ExplainDownload> => Reply<Explained>,         View,         view::explain,   GET "/api/v1/cluster/downloads/{name}";
        "run-checkup":    WithKey<RunCheckup>      => Reply<Value>,             ViewerRole,   members_and_daemon::checkup,   POST "/api/v1/checkup";
        "reload-host":    WithKey<Reload>          => Reply<Value>,             AdminRole,    members_and_daemon::reload,    POST "/api/v1/reload";
        "stop-host":      WithKey<Stop>            => Reply<Value>,             AdminRole,    members_and_daemon::stop,      POST "/api/v1/stop";
    }
    handlers::without_key {
        "offer-file":   OfferFile[file] => OfferFileReply,         Use,    shares::offer_file;
        "obey-removal": ObeyRemoval     => Removed,             Member, removal::obey;
        "obey-entry":   ObeyEntry       => Outcome,             Member, removal_fanout::obey;
        "obey-setting": ObeySetting     => HostEffect,          Member, setting_rollout::obey;
        "remove-here":  RemoveFromLocalCache    => RemovedHere,         Use,    removal::remove_here;
        "pull-record":  PullRecord      => PullReply,                Member, sync::page;
        "pull-list":    PullList        => Option<String>,      Member, list_sync::page;
        "pull-labels":  PullLabels      => Vec<Arc<LabelSet>>,  Member, label_sync::sets;
        "offer-version": ServePinnedVersion   => Option<OfferedVersion>, Member, jobs::offer_version;
        "jobs-here":    JobProgressQuery        => BTreeMap<u32, HostJobState>, Member, jobs::jobs_here;
        "read-clock":   ReadClock       => u64,                 Member, jobs::read_clock;
        "declined":     ListDeclined    => BTreeSet<u32>,       Member, declined_jobs::list;
        "summarize":    SummaryRequest       => Summary,             Member, summarize;

        "prepare-volume": PrepareVolume => VolumeState,  Manage, volumes::prepare;
        "release-volume": ReleaseVolume => (),           Manage, volumes::release;
        "list-volumes":   ListVolumes   => Vec<PathBuf>, Manage, volumes::list;
    }
    handlers::http_only {
        "harbor-health",  OperatorRole, harbor::health,  GET "/healthy";
        "harbor-preheat", OperatorRole, harbor::preheat, POST "/oapi/v1/jobs";
        "harbor-job",     ViewerRole,   harbor::show,    GET "/oapi/v1/jobs/{job}";
    }
    handlers::for_children {
        "content", ViewerRole, api::send_content, GET CONTENT_PATH;
    }
    handlers::description {
        /// This description.
        "openapi", View, all_rows, GET openapi::PATH;
    }
}

/// The rows of the node and the cluster, made without a running node or cluster.
pub(crate) fn all_rows() -> Vec<Row> {
    own_rows().into_iter().chain(rows(&Weak::new())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Over HTTP, an admin's token would be accepted for `Manage` and `Member`.
    #[test]
    fn no_route_needs_a_right_of_the_host() {
        use dfnode_node::ops::Right;

        for row in all_rows().iter().filter(|row| row.route.is_some()) {
            assert!(
                !matches!(row.right, Right::Manage | Right::Member),
                "{row:?}"
            );
        }
    }

    #[test]
    fn no_two_rows_share_name_or_route() {
        let rows = all_rows();
        for (index, row) in rows.iter().enumerate() {
            for other in &rows[..index] {
                assert_ne!(row.name, other.name);
                assert!(row.route.is_none() || row.route != other.route, "{row:?}");
            }
        }
    }
}
