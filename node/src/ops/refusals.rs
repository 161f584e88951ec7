//! Keeps [refusals](crate::refusals) among the notes.

use std::sync::Weak;
use std::time::Duration;

use dfnode_store::notes::{Note, Reach};
use dfnode_tracker::TaskId;
use futures::future::BoxFuture;
use tokio::time::timeout;
use url::Url;

use super::dispatch::Operations;
use super::notes::Topic;
use crate::refusals::RefusalNotes;

/// How long a download waits for the keepers. After that, only the notes on this host count.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(1);

fn name_of(task: TaskId) -> String {
    format!("refused {task}")
}

impl RefusalNotes for Weak<Operations> {
    fn write(&self, topic: Url, task: TaskId) -> BoxFuture<'static, ()> {
        let node = self.upgrade();
        Box::pin(async move {
            let Some(node) = node else { return };
            let mut note = Note::new("refused".to_owned());
            note.travels = true;
            let topic = Topic::of(&node, &topic).await;
            topic.write(vec![(name_of(task), note)]).await;
        })
    }

    fn find(&self, topic: Url, task: TaskId) -> BoxFuture<'static, Option<Duration>> {
        let node = self.upgrade();
        Box::pin(async move {
            let (node, names) = (node?, [name_of(task)]);
            let topic = Topic::of(&node, &topic).await;
            let found = match timeout(SEARCH_TIMEOUT, topic.find(&names, Reach::Keepers)).await {
                Ok(mut found) => found.pop()?,
                Err(_) => node.notes.find(&topic.name(&names[0])),
            };
            Some(found.youngest?.age)
        })
    }
}
