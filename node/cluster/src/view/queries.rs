//! Asks the cluster on behalf of a command. Clients of the HTTP API share the replies for a few seconds.

use std::sync::Arc;
use std::time::Duration;

use dfnode_api::names::Audience;
use dfnode_base::ambient::unix_millis;
use dfnode_gossip::PeerId;
use dfnode_node::ops::Principal;
use dfnode_record::Role;
use dfnode_view::downloads::Download;
use dfnode_view::hosts::HostState;
use dfnode_view::query_tree::Scope;
use dfnode_view::replies::Asked;
use dfnode_view::{Question, Summary};
use tokio::time::{Instant, sleep_until, timeout};

use super::cache::{ClusterReply, Key};
use super::downloads::Visibility;
use super::scatter_gather::{MAX_KNOWN, RoleProof, SummaryRequest, ask_members};
use super::{View, local_answer, members};
use crate::command_author::Actor;
use crate::error::Error;

/// Somebody who may look.
pub(crate) struct Viewer {
    pub(crate) view: Arc<View>,
    actor: Actor,
}

impl Viewer {
    /// Anybody may look, but a key without a role is an error.
    pub(crate) fn new(view: Arc<View>, actor: Actor) -> Result<Self, Error> {
        if actor.key().is_some() {
            actor.require(&view.record, Role::Viewer, "view the cluster")?;
        }
        Ok(Self { view, actor })
    }

    /// Whose private names it may see on this host.
    pub(crate) fn who(&self) -> Principal {
        self.actor.sight(&self.view.record)
    }

    /// Whether it may learn who else has the file of a download that it sees. Anybody can ask for any URL, so a request
    /// alone gives no such right.
    pub(crate) fn may_see_holders(&self, download: &Download) -> bool {
        download.was_granted() || Audience::OPERATORS.includes(self.who())
    }

    /// Asks all members, or `only` those, within `time`.
    pub(crate) async fn ask(
        &self,
        question: Question,
        only: Option<Vec<PeerId>>,
        time: Duration,
    ) -> ClusterReply {
        let (recent, refresh) = (&self.view.recent, self.refresh());
        let key = Key {
            question,
            only,
            has_role: self.actor.key().is_some(),
        };
        let is_local = key.only.as_deref() == Some(&[self.view.cx.node.peer()]);
        let gather = async {
            let is_anonymous = self.actor.is_remote() && !key.has_role;
            if is_anonymous && is_local {
                let _permit = recent.anonymous_here.acquire().await;
                Box::pin(self.gather(&key, time)).await
            } else if is_anonymous {
                let permit = Arc::new(Arc::clone(&recent.anonymous).acquire_owned().await);
                // The permit outlasts the question, which bounds what strangers can cost the cluster.
                let (held, until) = (Arc::clone(&permit), Instant::now() + refresh / 4);
                self.view.cx.spawn(async move {
                    sleep_until(until).await;
                    drop(held);
                });
                Box::pin(self.gather(&key, time)).await
            } else {
                let _permit = recent.others.acquire().await;
                Box::pin(self.gather(&key, time)).await
            }
        };
        if !self.actor.is_remote() {
            return gather.await;
        }
        recent
            .reply(&key, refresh)
            .get_or_init(|| gather)
            .await
            .clone()
    }

    /// How long a reply is kept. Every question costs every host a connection.
    fn refresh(&self) -> Duration {
        Duration::from_secs(match self.view.members.roster().live().count() {
            ..=250 => 2,
            251..=2500 => 5,
            2501.. => 10,
        })
    }

    async fn gather(&self, key: &Key, time: Duration) -> ClusterReply {
        let Key {
            question,
            only,
            has_role,
        } = key;
        let (view, began, unix_ms) = (&self.view, Instant::now(), unix_millis());
        let is_wanted = |peer: &PeerId| only.as_ref().is_none_or(|only| only.contains(peer));
        let mut summary = Summary::default();
        if is_wanted(&view.cx.node.peer()) {
            let sight = Visibility {
                who: self.who(),
                known: Vec::new(),
            };
            let own = timeout(time, Box::pin(local_answer::summary(view, question, sight))).await;
            summary = own.unwrap_or_else(|_| local_answer::late(view, question));
        }
        let private = summary.downloads.iter().filter(|it| it.subject.is_private);
        let known = private
            .filter(|it| self.may_see_holders(it))
            .map(|it| it.subject.id.clone())
            .chain(summary.content.aliases());
        let request = SummaryRequest {
            question: question.clone(),
            scope: Scope::all(time.saturating_sub(began.elapsed())),
            only: only.clone(),
            known: known.take(if *has_role { 0 } else { MAX_KNOWN }).collect(),
            pass: self.actor.key().map(|key| RoleProof::new(key, unix_ms)),
        };
        for reply in Box::pin(ask_members(view, &request)).await {
            summary.merge(reply, question);
        }
        if matches!(question, Question::Overview { .. }) {
            *view.silent.lock() = Some((Instant::now(), summary.silent.clone()));
        }
        let roster = view.members.roster();
        let too_old = roster
            .all()
            .filter(|host| members::state(host) == HostState::TooOld);
        let too_old = too_old.filter(|host| is_wanted(&host.member.peer)).count();
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let asked = Asked {
            host: members::own_name(&view.cx),
            unix_ms,
            took_ms: millis(began.elapsed()),
            refresh_ms: millis(self.refresh()),
            answered: summary.answered,
            missing: summary.silent.count.saturating_add(too_old as u64),
            sees_private: *has_role,
        };
        ClusterReply { asked, summary }
    }
}
