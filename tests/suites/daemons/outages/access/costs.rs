//! Counts a host's requests to the hub for a model that a peer has.

use dfnode_tests::files::noise;

use super::world::World;
use crate::fixture::{Permissions, Readers};
use crate::outages::expect_files;
use crate::outages::kept::{Files, TOKEN, load, run};

const MODEL: &str = "team/model";
const FILES: usize = 40;
/// A gated model gives these to anybody.
const OPEN: [&str; 2] = ["README.md", "LICENSE"];

#[derive(Debug, Clone, Copy)]
enum Model {
    Gated,
    Public,
    PublicWithToken,
    /// The hub says `gated: false`.
    Private,
}

#[derive(Debug, Clone, Copy)]
enum Client {
    Get,
    Proxy,
}

#[derive(Debug)]
struct Requests {
    api: usize,
    files: usize,
}

impl Model {
    fn permissions(self, files: &Files) -> Permissions {
        let owner = Readers::Tokens(vec![TOKEN]);
        let mut permissions = Permissions {
            gated: Some(matches!(self, Self::Gated)),
            ..Permissions::default()
        };
        match self {
            Self::Gated => {
                for path in files.keys().filter(|it| !OPEN.contains(&it.as_str())) {
                    permissions.files.insert(path.clone().leak(), owner.clone());
                }
            }
            Self::Private => permissions.repository = owner,
            Self::Public | Self::PublicWithToken => {}
        }
        permissions
    }
}

/// Ten files in git, and thirty in LFS.
fn files() -> Files {
    let file = |number: usize| {
        let (path, length) = match number {
            0..2 => (OPEN[number].to_owned(), 500),
            2..10 => (format!("config-{number}.json"), 500),
            _ => (format!("model-{number}.safetensors"), 20_000),
        };
        (path, noise(number as u64, length))
    };
    (0..FILES).map(file).collect()
}

#[expect(clippy::print_stderr, reason = "the counts are of interest")]
fn requests_of_second_host(model: Model, client: Client) -> Requests {
    let (world, files) = (World::start(), files());
    let (nodes, hub) = (&world.cluster.nodes, &world.cluster.source.hub);
    let listed: Vec<_> = files.iter().map(|it| (&it.0[..], &it.1[..])).collect();
    hub.commit(MODEL, &listed);
    hub.set_permissions(MODEL, model.permissions(&files));
    let token = if matches!(model, Model::Public) {
        ""
    } else {
        TOKEN
    };
    for node in nodes {
        match client {
            Client::Get => {
                run(node, token, &["get", "hf://team/model"]).expect_success("get");
                expect_files(node, "model", &files);
            }
            Client::Proxy => assert!(load(node, MODEL, token).unwrap() == files),
        }
        world.wait_until_quiet(&[MODEL]);
    }
    // A stop waits for the requests in the background.
    nodes[1].stop();
    let mut answers = hub.answers(MODEL);
    answers.retain(|it| it.host == 1);
    let api = answers.iter().filter(|it| it.file.is_none()).count();
    let requests = Requests {
        api,
        files: answers.len() - api,
    };
    let anonymous = answers.iter().filter(|it| it.token.is_empty()).count();
    eprintln!("{model:?} by {client:?}: {requests:?}, of which {anonymous} are anonymous");
    requests
}

/// Plain `hf download` makes two requests to the API, a HEAD for each file, and a GET for each of the ten in git.
#[test]
fn a_gated_model_costs_no_more_than_hf() {
    for client in [Client::Get, Client::Proxy] {
        let requests = requests_of_second_host(Model::Gated, client);
        assert!(
            requests.api + requests.files <= 2 + FILES + 10,
            "{client:?}: {requests:?}"
        );
    }
}

#[test]
fn an_ungated_model_costs_about_as_in_0_5() {
    let mut too_costly = Vec::new();
    // The numbers are the usual requests of release 0.5.0. Its `get` saves up to three if it begins with a large file.
    for (model, client, released) in [
        (Model::Public, Client::Get, 6),
        (Model::Public, Client::Proxy, 41),
        (Model::PublicWithToken, Client::Get, 7),
        (Model::PublicWithToken, Client::Proxy, 47),
        (Model::Private, Client::Get, 7),
        (Model::Private, Client::Proxy, 43),
    ] {
        let requests = requests_of_second_host(model, client);
        if requests.api + requests.files > released + 2 {
            too_costly.push((model, client, requests));
        }
    }
    assert!(too_costly.is_empty(), "{too_costly:?}");
}
