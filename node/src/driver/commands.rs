//! The requests that the rest of the process sends to the loop.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use dfnode_api::access::task_of_url;
use dfnode_api::first_read_claims::ClaimRequest;
use dfnode_api::get::{
    GetError, PeerView, RemoveError, RemoveOutcome, RemoveRequest, Status, TaskName, TaskView,
};
use dfnode_api::names::Confidential;
use dfnode_api::principal::Principal;
use dfnode_gossip::{EventKind, Member, Now, PeerId, PublishError, Subject};
use dfnode_store::outside::{HashedFile, OfferError, Refusal};
use dfnode_store::version_id;
use dfnode_tracker::{BackToSourceReason, TaskId, VersionId};
use dfnode_transport::Transport;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::views::Views;
use super::{DownloadJob, Driver, legacy_host_local};
use crate::Warning;
use crate::callbacks::packed_files::UnpackedFile;
use crate::checkup::ClusterView;
use crate::offered_files::VerifiedFile;
use crate::replica_request::ReplicaRequest;
use crate::sparse::ClusterCopies;
use crate::telemetry::pieces::PieceList;

/// A request from a local caller to the loop.
pub(crate) enum Command {
    /// Begin a download.
    Get(DownloadJob),
    /// Ask for the first read of a file.
    Claim(Box<ClaimRequest>),
    /// Say what is known of a file's copies, once the node has found its cluster.
    Supply(TaskId, oneshot::Sender<Option<ClusterCopies>>),
    /// Note that the proxy has relayed this version, which the source named at that time.
    Relayed(TaskId, VersionId, Instant),
    /// Say whether a slow download may read the source.
    Detour(Option<TaskId>, BackToSourceReason, oneshot::Sender<bool>),
    /// Report the node's status.
    Status(oneshot::Sender<Status>),
    /// List the node's current problems.
    Warnings(oneshot::Sender<Vec<Warning>>),
    /// List all peers.
    Peers(oneshot::Sender<Vec<PeerView>>),
    /// List a page of the tasks after this one, in id order.
    Tasks(Option<TaskId>, oneshot::Sender<Vec<Confidential<TaskView>>>),
    /// Describe these tasks.
    TheseTasks(Vec<TaskId>, oneshot::Sender<Vec<Confidential<TaskView>>>),
    /// List up to this many recently used tasks that the principal may see.
    NewestTasks(
        Principal,
        usize,
        oneshot::Sender<Vec<Confidential<TaskView>>>,
    ),
    /// Describe a task's pieces from this one on.
    Pieces(
        TaskId,
        u32,
        oneshot::Sender<Option<Confidential<PieceList>>>,
    ),
    /// Describe the cluster for a checkup.
    ClusterView(oneshot::Sender<ClusterView>),
    /// Return the transport, for a request to one member.
    Transport(oneshot::Sender<Transport>),
    /// List the live members with their cards.
    Members(oneshot::Sender<Vec<(Member, Option<Bytes>)>>),
    /// Say which of these former members have said goodbye.
    Goodbyes(Vec<PeerId>, oneshot::Sender<Vec<PeerId>>),
    /// Replace this node's card.
    SetCard(Bytes),
    /// Send a member a hint.
    SendHint(PeerId, Bytes),
    /// Copy a task from peers.
    Replicate(Box<ReplicaRequest>, oneshot::Sender<Result<(), GetError>>),
    /// Offer peers a version under its own id.
    OfferVersion(TaskId, VersionId, oneshot::Sender<bool>),
    /// Remove the earlier versions of a task that are not needed.
    RetireEarlier(TaskId),
    /// Fail the downloads that the policy blocks.
    EndBlocked,
    /// Find the task of a name.
    Name(TaskName, oneshot::Sender<TaskId>),
    /// Say whether the principal may know that the bytes of all these tasks are here.
    MaySee(Principal, Vec<TaskId>, oneshot::Sender<bool>),
    /// Make a file of this host a task.
    Offer(Box<HashedFile>, oneshot::Sender<Result<(), OfferError>>),
    /// Make a caller's verified file the content of its task.
    Adopt(Box<VerifiedFile>, oneshot::Sender<Result<(), Refusal>>),
    /// Make a file from a pack a task.
    Unpack(Box<UnpackedFile>, oneshot::Sender<Option<()>>),
    /// Tell a task's coordinator again that this node has it.
    RegisterHeld(TaskId),
    /// Make the copies of a file public, if its latest answer says so.
    Publish(TaskId),
    /// Apply the live settings.
    SettingsChanged,
    /// Forget a task.
    Remove(
        Principal,
        RemoveRequest,
        oneshot::Sender<Result<RemoveOutcome, RemoveError>>,
    ),
}

impl Driver {
    pub(super) fn handle_command(&mut self, now: Now, command: Command) {
        let views = Views {
            context: &self.context,
            machines: &self.machines,
            mesh: &self.mesh,
            exchange: &self.exchange,
            tasks: &self.tasks,
            callers: &self.callers,
        };
        // The caller may have stopped waiting for the reply.
        match command {
            Command::Get(job) => {
                self.callers
                    .handle_get(now, &mut self.machines, &mut self.tasks, job);
            }
            Command::Claim(mut claim) => {
                claim.is_alone = self.mesh.gossip().members().next().is_none();
                self.callers.handle_claim(now, &mut self.machines, *claim);
            }
            Command::Supply(task, reply) => drop(reply.send(self.supply(now, task))),
            Command::Relayed(task, version, at) => self.callers.note_relayed(task, version, at),
            Command::Detour(.., reply) if reply.is_closed() => {}
            Command::Detour(task, back_to_source, reply) => {
                let _ = reply.send(self.machines.tracker.allow_back_to_source(
                    now,
                    task,
                    back_to_source,
                ));
            }
            Command::Status(reply) => drop(reply.send(views.status(now))),
            Command::Warnings(reply) => {
                drop(reply.send(self.mesh.warnings(&self.inputs.discovery)));
            }
            Command::Peers(reply) => drop(reply.send(views.peer_views(now))),
            Command::Tasks(last, reply) => {
                drop(reply.send(views.task_views(self.tasks.after(last))));
            }
            Command::TheseTasks(tasks, reply) => drop(reply.send(views.task_views(tasks))),
            Command::NewestTasks(who, count, reply) => {
                let newest = self.tasks.newest(&self.machines, who, count);
                drop(reply.send(views.task_views(newest)));
            }
            Command::Pieces(task, first, reply) => {
                drop(reply.send(self.tasks.pieces(now, &mut self.machines, task, first)));
            }
            Command::ClusterView(reply) => drop(reply.send(self.mesh.cluster_view(now))),
            Command::Transport(reply) => drop(reply.send(self.context.transport.clone())),
            Command::Members(reply) => drop(reply.send(self.mesh.members())),
            Command::Goodbyes(mut peers, reply) => {
                peers.retain(|peer| self.mesh.gossip().has_left(peer));
                drop(reply.send(peers));
            }
            Command::SetCard(card) => self.mesh.set_card(now, card),
            Command::SendHint(peer, hint) => self.mesh.send_hint(&peer, &hint),
            Command::Replicate(replica, reply) => {
                let parts = (&mut self.machines, &mut self.tasks);
                self.callers.handle_replica(now, parts, *replica, reply);
            }
            Command::Offer(file, reply) => {
                drop(reply.send(self.tasks.offer(now, &mut self.machines, *file)));
            }
            Command::Adopt(file, reply) => {
                let _ = reply.send(self.tasks.adopt(now, &mut self.machines, *file));
            }
            Command::Unpack(_, reply) if reply.is_closed() => {}
            Command::Unpack(file, reply) => {
                let _ = reply.send(self.tasks.enter_unpacked(now, &mut self.machines, *file));
            }
            Command::Publish(file) => self.tasks.publish(now, &mut self.machines, file),
            Command::RegisterHeld(task) => self.machines.tracker.register_held(now, &task),
            Command::OfferVersion(task, version, reply) => {
                let _ =
                    reply.send(
                        self.tasks
                            .offer_version(now, &mut self.machines, task, version),
                    );
            }
            Command::RetireEarlier(task) => {
                self.tasks.retire_earlier(now, &mut self.machines, task);
            }
            Command::EndBlocked => self.callers.end_blocked(&mut self.machines),
            Command::Name(name, reply) => drop(reply.send(self.named(&name))),
            Command::MaySee(who, tasks, reply) => {
                let _ = reply.send(tasks.into_iter().all(|task| self.may_see(who, task)));
            }
            Command::SettingsChanged => {
                let settings = self.context.apply_settings();
                self.mesh.set_targets(&settings, &mut self.inputs.discovery);
                self.tasks.adjust_limits();
                self.exchange
                    .report_upload_limit(&mut self.machines.tracker);
            }
            Command::Remove(who, request, reply) => {
                let outcome = self.remove(now, who, &request);
                let count = &self.context.removals.count;
                count.fetch_add(outcome.is_ok().into(), Ordering::Relaxed);
                drop(reply.send(outcome));
            }
        }
    }

    fn supply(&mut self, now: Now, task: TaskId) -> Option<ClusterCopies> {
        let (tracker, gossip) = (&mut self.machines.tracker, self.mesh.gossip());
        let coordinator = tracker.remote_coordinator(now, &task);
        self.mesh.is_ready().then(|| ClusterCopies {
            ranges: tracker.supply(&task),
            coordinator: coordinator.and_then(|peer| gossip.member(&peer).cloned()),
            has_peers: gossip.members().next().is_some(),
        })
    }

    /// The task that a caller names.
    fn named(&self, name: &TaskName) -> TaskId {
        let (url, filter, tag) = match name {
            TaskName::Id(task) => return *task,
            TaskName::Url { url, filter, tag } => (url, filter, tag),
        };
        let of = |tag: &str| task_of_url(url, filter, tag, &[], None);
        if self.machines.access.is_redirected_here(of(tag)) {
            return of(&self.context.here.tag(tag));
        }
        legacy_host_local::task_or_inherited(&self.tasks, url, filter, tag)
    }

    fn may_see(&self, who: Principal, task: TaskId) -> bool {
        let access = &self.machines.access;
        // A look at the version opens a compact task.
        who.may_see(access.private_users(task, None))
            || who.may_see(access.private_users(task, self.tasks.meta(task)))
    }

    fn remove(
        &mut self,
        now: Now,
        who: Principal,
        request: &RemoveRequest,
    ) -> Result<RemoveOutcome, RemoveError> {
        let (task, cluster) = (self.named(&request.what), request.cluster);
        let was_here = self.tasks.has_any_version(task);
        let view = self.tasks.view(&self.machines, task, None);
        let is_hidden = view.is_some_and(|view| view.show_to(who).is_none());
        if is_hidden || !was_here && !cluster {
            return Err(RemoveError::NotFound);
        }
        let store = &self.context.store;
        // A kept version that lies aside stays, but does not protect the one that has taken its place.
        let is_kept = match store.summary(task) {
            Some(it) => store.is_kept(task) || store.is_kept(version_id(task, it.meta.version)),
            None => store.ids_of(task).any(|id| store.is_kept(id)),
        };
        if self.tasks.has_callers(task) || is_kept {
            return Err(RemoveError::InUse);
        }
        if cluster {
            let subject = Subject::from_bytes(*task.as_bytes());
            // Gossip ignores an unchanged event, but hosts may have the task again since an earlier removal.
            self.mesh.withdraw(now, subject, EventKind::FileRemove);
            let published = self
                .mesh
                .publish(now, subject, EventKind::FileRemove, Bytes::new());
            published.map_err(|error| RemoveError::Internal {
                what: if error == PublishError::TooManySlots {
                    "this host has announced too many removals within a day; run the command on another host".to_owned()
                } else {
                    error.to_string()
                },
            })?;
        }
        let freed_bytes = self.tasks.remove(now, &mut self.machines, task);
        Ok(RemoveOutcome {
            task,
            was_here,
            freed_bytes,
            announced: cluster,
        })
    }
}
