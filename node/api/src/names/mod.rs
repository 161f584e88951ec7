//! Who may see the name of content.
//!
//! A name, and whatever may quote one, is kept as [`Confidential`]. That type can be neither printed nor serialized, so
//! a view must say for whom it wants the value.

mod task_url;
#[cfg(test)]
mod tests;

use std::fmt;

use dfnode_source::share::is_share;

pub use self::task_url::{Privacy, TaskUrl, presume_private, url_for_replicas};
use crate::get::{Fetch, SourcePolicy, TaskView};
use crate::principal::Principal;

/// Those who may see a name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Audience {
    /// The name is public.
    Everybody,
    /// Root, the keys with a role, and these users of this host.
    Users(Vec<u32>),
}

impl Audience {
    /// Only root and the keys with a role.
    pub const OPERATORS: Self = Self::Users(Vec::new());

    /// The audience of the URL in a prepared request of the user `uid`.
    pub fn of_request(request: &Fetch, uid: u32) -> Self {
        // During an outage a client gets content without the login that its repository may need.
        let is_unasked = request.source == SourcePolicy::Never
            && request.content.is_some()
            && !is_share(&request.url);
        if is_unasked || request.has_credentials() {
            Self::Users(vec![uid])
        } else {
            Self::Everybody
        }
    }

    /// The audience of a listed task.
    pub fn of_task(task: &TaskView) -> Self {
        task.owners.clone().map_or(Self::Everybody, Self::Users)
    }

    /// The users, unless the name is public.
    pub fn users(&self) -> Option<&[u32]> {
        match self {
            Self::Everybody => None,
            Self::Users(users) => Some(users),
        }
    }

    /// Whether `who` is among them.
    pub fn includes(&self, who: Principal) -> bool {
        who.may_see(self.users())
    }
}

/// A value that names content, with those who may see it.
#[derive(Clone, PartialEq, Eq)]
pub struct Confidential<T> {
    value: T,
    audience: Audience,
}

impl<T> Confidential<T> {
    /// Keeps `value` for `audience`.
    pub const fn new(value: T, audience: Audience) -> Self {
        Self { value, audience }
    }

    /// The value, if `who` may see it.
    pub fn show_to(&self, who: Principal) -> Option<&T> {
        self.audience.includes(who).then_some(&self.value)
    }

    /// Like [`Self::show_to`], by value.
    pub fn give_to(self, who: Principal) -> Option<T> {
        self.audience.includes(who).then_some(self.value)
    }

    /// The value, if `who` may see it.
    ///
    /// # Errors
    /// Otherwise, with what `redact` leaves of the value. That must not contain the name.
    pub fn show_or_redact<'a, R>(
        &'a self,
        who: Principal,
        redact: impl FnOnce(&'a T) -> R,
    ) -> Result<&'a T, R> {
        self.show_to(who).ok_or_else(|| redact(&self.value))
    }

    /// The value for the node itself: for its decisions, its disk and its log. It must not get into a reply.
    pub const fn for_node(&self) -> &T {
        &self.value
    }

    /// Derives another value for the same audience.
    pub fn map<'a, U>(&'a self, derive: impl FnOnce(&'a T) -> U) -> Confidential<U> {
        Confidential::new(derive(&self.value), self.audience.clone())
    }

    /// Those who may see it.
    pub const fn audience(&self) -> &Audience {
        &self.audience
    }

    /// Changes the audience, when more is known about the name.
    pub fn set_audience(&mut self, audience: Audience) {
        self.audience = audience;
    }

    /// Whether anybody is excluded.
    pub fn is_private(&self) -> bool {
        self.audience != Audience::Everybody
    }
}

impl From<TaskView> for Confidential<TaskView> {
    fn from(task: TaskView) -> Self {
        let audience = Audience::of_task(&task);
        Self::new(task, audience)
    }
}

impl<T> fmt::Debug for Confidential<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Confidential({:?})", self.audience)
    }
}
