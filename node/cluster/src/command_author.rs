//! Who runs a command, and whether they may.

use std::net::SocketAddr;
use std::sync::Arc;

use dfnode_base::ambient::unix_millis;
use dfnode_node::get::Caller;
use dfnode_node::ops::{Principal, Right};
use dfnode_node::outbound::Allowlist;
use dfnode_record::{Entry, Record, Role, SecretKey, Signer, UnsignedEntry};

use crate::context::Context;
use crate::entries::apply_marker;
use crate::error::Error;
use crate::record::RecordStore;
use crate::record::audit::name_of;

/// The operations that a preheater may run. Their handlers do not let a preheater use pins, or the jobs of other keys.
pub(crate) const PREHEATER_OPERATIONS: [&str; 5] = [
    "start-job",
    "show-job",
    "harbor-health",
    "harbor-preheat",
    "harbor-job",
];

/// The operations that a local user may run without a role. Their handlers show such a user only public pins.
const USER_OPERATIONS: [&str; 2] = ["list-jobs", "show-job"];

/// The one who asks.
#[derive(Debug, Clone)]
pub(crate) struct Actor {
    front: EntryPoint,
    key: Option<SecretKey>,
    /// The [owner](apply_marker) of the entries that it writes.
    owner: Option<String>,
}

#[derive(Debug, Clone, Copy)]
enum EntryPoint {
    Socket(Principal),
    Api(SocketAddr),
}

/// The lowest role with which a key has `right`.
pub(crate) const fn role_for(right: Right) -> Role {
    match right {
        Right::View | Right::Use | Right::ViewerRole => Role::Viewer,
        Right::OperatorRole => Role::Operator,
        Right::AdminRole | Right::Manage | Right::Member | _ => Role::Admin,
    }
}

impl Actor {
    pub(crate) const fn local(who: Principal, key: Option<SecretKey>) -> Self {
        Self {
            front: EntryPoint::Socket(who),
            key,
            owner: None,
        }
    }

    pub(crate) const fn remote(addr: SocketAddr, key: SecretKey) -> Self {
        Self {
            front: EntryPoint::Api(addr),
            key: Some(key),
            owner: None,
        }
    }

    /// A client of the API without a token.
    pub(crate) const fn anonymous(addr: SocketAddr) -> Self {
        Self {
            front: EntryPoint::Api(addr),
            key: None,
            owner: None,
        }
    }

    pub(crate) fn for_owner(mut self, owner: &str) -> Self {
        self.owner = Some(owner.to_owned());
        self
    }

    pub(crate) const fn key(&self) -> Option<&SecretKey> {
        self.key.as_ref()
    }

    pub(crate) const fn is_remote(&self) -> bool {
        matches!(self.front, EntryPoint::Api(_))
    }

    /// Whether it is this host's root, or the node's own user.
    pub(crate) const fn is_root(&self) -> bool {
        matches!(self.front, EntryPoint::Socket(who) if who.has(Right::Manage))
    }

    /// Whether it is neither root nor has a key.
    pub(crate) const fn is_plain_user(&self) -> bool {
        self.key.is_none() && !self.is_root()
    }

    /// The user as whom sources are read.
    pub(crate) const fn caller(&self) -> Caller {
        match self.front {
            EntryPoint::Socket(Principal::Owner(caller) | Principal::User(caller)) => caller,
            EntryPoint::Socket(_) | EntryPoint::Api(_) => Caller::REMOTE,
        }
    }

    /// The sources that this actor may name. `None` if it may name any, as a user of this host can anyway.
    pub(crate) fn allowlist(&self, cx: &Context) -> Option<Arc<Allowlist>> {
        let upstreams = || cx.config.borrow().upstreams.clone();
        self.is_remote()
            .then(|| Arc::new(Allowlist::for_api(upstreams())))
    }

    /// Checks the right to the operation `name`, for the control socket and HTTP alike. A token must always be valid.
    pub(crate) fn admit(&self, store: &RecordStore, right: Right, name: &str) -> Result<(), Error> {
        match (self.front, right) {
            (EntryPoint::Socket(who), Right::View | Right::Use) if who.has(right) => Ok(()),
            (EntryPoint::Api(_), Right::View) if self.key.is_none() => Ok(()),
            (EntryPoint::Socket(who), Right::ViewerRole) if self.key.is_none() => {
                if who.has(Right::Use) && USER_OPERATIONS.contains(&name) {
                    return Ok(());
                }
                // A refused look is not worth logging.
                self.check(&store.lock(), Role::Viewer, "")
            }
            // Root may do everything here, and brings the key that is about to become the first admin key.
            _ if name == "adopt" && self.is_root() && store.lock().admins().is_empty() => Ok(()),
            _ if PREHEATER_OPERATIONS.contains(&name) && self.only_preheats(store) => {
                self.require(store, Role::Preheater, name)
            }
            _ => self.require(store, role_for(right), name),
        }
    }

    /// Whether its key is that of a preheater, even if the role has just ended.
    pub(crate) fn only_preheats(&self, store: &RecordStore) -> bool {
        self.key.as_ref().map(Signer::public).is_some_and(|key| {
            let record = store.lock();
            !record.admins().contains(&key)
                && record
                    .grant_of(&key)
                    .is_some_and(|it| it.role == Role::Preheater)
        })
    }

    /// Whether its key has signed `entry`.
    pub(crate) fn has_signed(&self, entry: &Entry) -> bool {
        self.key.as_ref().map(Signer::public) == Some(entry.author)
    }

    pub(crate) fn has_role(&self, record: &RecordStore, role: Role) -> bool {
        self.check(&record.lock(), role, "").is_ok()
    }

    /// Checks that the actor has `role`. A refusal of `what` goes into the audit log.
    pub(crate) fn require(
        &self,
        record: &RecordStore,
        role: Role,
        what: &str,
    ) -> Result<(), Error> {
        let locked = record.lock();
        let outcome = self.check(&locked, role, what);
        if let Err(error) = &outcome {
            let name = self.key.as_ref().map(|key| name_of(&locked, &key.public()));
            let who = name.unwrap_or_else(|| "no key".to_owned());
            record
                .audit
                .add(who, &self.via(&record.cx), what, Some(error.to_string()));
        }
        outcome
    }

    /// Logs an action that leaves no entry in the record.
    pub(crate) fn log(&self, record: &RecordStore, what: &str) {
        let who = name_of(&record.lock(), &self.signer(record).public());
        record.audit.add(who, &self.via(&record.cx), what, None);
    }

    fn check(&self, record: &Record, role: Role, what: &str) -> Result<(), Error> {
        // One operation starts both pins and preheats.
        let lower = if role == Role::Operator && PREHEATER_OPERATIONS.contains(&what) {
            " (or preheater, for a preheat)"
        } else {
            ""
        };
        let Some(key) = self.key.as_ref().map(Signer::public) else {
            let is_open = record.admins().is_empty();
            // Root can read the record's file anyway.
            if self.is_root() && (is_open || role == Role::Viewer) {
                return Ok(());
            }
            let root = if is_open || role == Role::Viewer {
                "root, or "
            } else {
                ""
            };
            return Err(Error::Unauthenticated(format!(
                "this needs {root}a key with the role {role}{lower}; name its file with --access-key"
            )));
        };
        match (record.role_of(unix_millis(), &key), record.grant_of(&key)) {
            (Some(has), _) if has.includes(role) => Ok(()),
            (Some(has), _) => Err(Error::Forbidden(format!("this needs the role {role}{lower}, and the key has the role {has}"))),
            (None, Some(grant)) => {
                let end = if grant.is_revoked { "is revoked" } else { "has expired" };
                Err(Error::Unauthenticated(format!("the key of {} {end}; ask an admin for another", grant.name)))
            }
            (None, None) => Err(Error::Unauthenticated(
                "this host knows no role for the key; an admin gives one with `dfnode access grant`".to_owned(),
            )),
        }
    }

    /// Writes `drafts` in the actor's name, and returns when they are on this host's disk.
    pub(crate) async fn write(
        &self,
        record: &RecordStore,
        drafts: Vec<UnsignedEntry>,
    ) -> Result<Vec<Arc<Entry>>, Error> {
        let entries = record.commit(|| Ok(self.sign(record, drafts))).await?;
        record.audit.flush().await;
        Ok(entries)
    }

    /// Signs `drafts` in the actor's name.
    pub(crate) fn sign(&self, record: &RecordStore, drafts: Vec<UnsignedEntry>) -> Vec<Arc<Entry>> {
        let via = apply_marker::mark(self.owner.as_deref(), &self.via(&record.cx));
        record.sign(self.signer(record), &via, drafts)
    }

    /// The principal whose tasks the actor may know of. A viewer sees the names of all jobs anyway.
    pub(crate) fn sight(&self, record: &RecordStore) -> Principal {
        match self.front {
            EntryPoint::Socket(who) if self.check(&record.lock(), Role::Viewer, "").is_err() => who,
            EntryPoint::Api(_) if self.key.is_none() => Principal::Viewer,
            EntryPoint::Socket(_) | EntryPoint::Api(_) => Principal::Program,
        }
    }

    fn signer<'a>(&'a self, record: &'a RecordStore) -> &'a (dyn Signer + Sync) {
        match &self.key {
            Some(key) => key,
            None => &record.identity,
        }
    }

    /// Where the request came from, for audit logs.
    pub(crate) fn via(&self, cx: &Context) -> String {
        let host = cx.config.borrow().name.clone();
        match self.front {
            EntryPoint::Socket(_) => format!("user {} on {host}", self.caller().uid),
            EntryPoint::Api(addr) => format!("{} through {host}", addr.ip().to_canonical()),
        }
    }

    /// Whether a stored [`via`](Self::via) is that of a local user.
    pub(crate) fn is_via_socket(via: &str) -> bool {
        via.starts_with("user ")
    }
}
