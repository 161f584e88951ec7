//! Responses whose length is unknown until they end.

use std::time::Duration;

use super::cluster::{Cluster, task};
use crate::file::meta::Meta;
use crate::output::{Output, TaskEvent};
use crate::protocol::block_set_encoding::Holds;
use crate::protocol::message::{Have, Hello, Message, Outcome, Registered};

/// The lengths in a node's `Meta` events, in order.
fn emitted_lengths(cluster: &Cluster, node: usize) -> Vec<Option<u64>> {
    let events = cluster.done.iter().filter_map(|(_, at, output)| {
        let Output::Task {
            event: TaskEvent::Meta(meta),
            ..
        } = output
        else {
            return None;
        };
        (*at == node).then(|| meta.layout.length())
    });
    events.collect()
}

/// The three messages that can carry the length of an empty stream.
fn messages_with_length(meta: &Meta) -> [Message; 3] {
    let ended = Meta {
        layout: meta.layout.ended_at(0),
        ..meta.clone()
    };
    let hello = Hello {
        task: task(),
        meta: Some(ended.clone()),
        holds: Holds::All,
        wants: false,
        age_ms: 0,
    };
    let have = Have {
        task: task(),
        version: meta.version,
        runs: Vec::new(),
        length: Some(0),
        wants: false,
    };
    let welcome = Registered {
        task: task(),
        request: 0,
        outcome: Outcome::Welcome {
            peers: Vec::new(),
            meta: Some(ended),
            lease: None,
            announce: false,
            readers: 0,
        },
    };
    [
        Message::Hello(hello),
        Message::Have(have),
        Message::Registered(welcome),
    ]
}

#[test]
fn any_message_with_the_length_ends_a_stream() {
    for first in 0..3 {
        let mut cluster = Cluster::new(3);
        cluster.is_stream = true;
        let ranks = cluster.by_rank();
        let (reader, taker) = (ranks[0], ranks[2]);
        cluster.want(reader);
        cluster.head(reader);
        cluster.want(taker);
        cluster.pass(Duration::from_millis(20));
        assert_eq!(emitted_lengths(&cluster, taker), [None]);
        // A reader that has the length already does not repeat it.
        cluster.dead.insert(reader);

        let view = cluster.nodes[taker].task(&task()).expect("a task");
        let mut messages = messages_with_length(&view.meta.expect("a version"));
        messages.rotate_left(first);
        for message in messages {
            let (from, name) = (cluster.peer(reader), format!("{message:?}"));
            cluster.nodes[taker]
                .handle_message(cluster.now, from, message)
                .expect("a sound message");
            cluster.settle();
            assert_eq!(emitted_lengths(&cluster, taker), [None, Some(0)], "{name}");
            assert_eq!(cluster.completions(taker), 1, "{name}");
        }
    }
}
