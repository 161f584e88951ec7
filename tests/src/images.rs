//! The images that the tests pull, and what each engine must make of them.

use crate::engines::Client;
use crate::registries::{ALICE, BIG, BOB, Image, MANY, Registries, SMALL_BIG, User};
use crate::sizes::full;

/// The images that the tests pull.
pub struct TestImages {
    pub one: Image,
    pub big: Image,
    pub many: Image,
    pub multi: Image,
    pub shared: [Image; 2],
    pub private: Image,
    /// An image on the mock Docker Hub.
    pub library: Image,
}

impl TestImages {
    /// Creates the images, in small sizes unless `DFNODE_FULL=1` is set.
    pub fn fill(registries: &Registries) -> Self {
        let storage = registries.storage();
        let big = if full() { BIG } else { SMALL_BIG };
        let common = storage.layers(6, &[400_000]);
        let with = |seed| [common.clone(), storage.layers(seed, &[50_000])].concat();
        Self {
            one: storage.image("test/one", storage.layers(1, &[1 << 20])),
            big: storage.image("test/big", storage.layers(2, &big)),
            many: storage.image("test/many", storage.layers(3, &MANY)),
            multi: storage.multi_arch("test/multi", go_arch(), storage.layers(4, &[300_000])),
            shared: [
                storage.image("test/shared-a", with(7)),
                storage.image("test/shared-b", with(8)),
            ],
            private: storage.image("private/secret", storage.layers(9, &[299_000])),
            library: storage.image("library/one", storage.layers(10, &[700_000])),
        }
    }
}

/// An image name, the expected image, and the user that pulls it.
type Pull<'a> = (&'static str, &'a Image, Option<User>);

/// Pulls that must be refused: the image name and the user.
pub const REFUSED: [(&str, Option<User>); 2] = [
    ("basic.test/test/one", None),
    ("token.test/private/secret", Some(BOB)),
];

impl TestImages {
    /// Returns the pulls for `client`. buildah skips some, because it behaves like podman and images with many layers
    /// take seconds each.
    pub fn pulls_of(&self, client: Client) -> Vec<Pull<'_>> {
        let mut pulls: Vec<Pull<'_>> = vec![
            ("registry.test/test/big", &self.big, None),
            ("registry.test/test/multi", &self.multi, None),
            ("basic.test/private/secret", &self.private, Some(BOB)),
            ("token.test/private/secret", &self.private, Some(ALICE)),
            ("redir.test/test/one", &self.one, None),
            ("library/one", &self.library, None),
        ];
        if client != Client::Buildah {
            pulls.extend([
                ("registry.test/test/many", &self.many, None),
                ("registry.test/test/shared-a", &self.shared[0], None),
                ("registry.test/test/shared-b", &self.shared[1], None),
                ("token.test/test/one", &self.one, None),
            ]);
        }
        pulls
    }
}

/// This machine's architecture as a `GOARCH` value.
fn go_arch() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// The digest that `client` must name for `image`.
pub fn expected(client: Client, image: &Image) -> &str {
    match client {
        Client::Ctr => &image.top.digest,
        Client::Docker | Client::Cri | Client::Podman | Client::Skopeo | Client::Buildah => {
            image.id()
        }
    }
}
