//! The packages without a service: the archive, the wheel and the image.

use dfnode_tests::lab::share_turn;
use dfnode_tests::sizes::skips_long_form;

use super::{GET, GREETING, Scene};

const VERSION: &str = env!("CARGO_PKG_VERSION");

#[test]
fn archive_wheel_and_image_install_and_download() {
    if skips_long_form() {
        return;
    }
    let Some(_turn) = share_turn(&Scene::programs(&["pip3"])) else {
        return;
    };
    let scene = Scene::with_packages(&["static", "wheel", "image", "--dfget"]);
    scene.sh(
        "mkdir /archive; tar -xf /packages/*.tar.gz -C /archive --strip-components=1
         pip3 install --no-index --target /wheel /packages/*.whl",
    );
    for prefix in ["/archive", "/wheel"] {
        scene.sh(&format!("test -s {prefix}/share/man/man1/dfnode-get.1.gz"));
        downloads(&scene, &format!("{prefix}/bin/"));
    }
    image_holds_what_a_node_needs(&scene);
    scene.assert_notices_in("/archive/share/doc/dfnode");
    scene.assert_notices_in("/wheel/*.dist-info");
    scene.assert_notices_in("/image/usr/share/licenses/dfnode");
}

/// Runs both commands, with `start` before their names.
fn downloads(scene: &Scene, start: &str) {
    let version = scene.sh(&format!("{start}dfnode --version"));
    assert_eq!(version, concat!("dfnode ", env!("DFNODE_VERSION")));
    assert_eq!(scene.sh(&format!("{start}dfnode {GET} -o -")), GREETING);
    scene.sh(&format!(
        "{start}dfget -u https://site.test/greeting -o /tmp/by-dfget"
    ));
}

fn image_holds_what_a_node_needs(scene: &Scene) {
    scene.sh("podman load -i /packages/*-image-*.tar");
    let format = "{{.Config.Entrypoint}} {{.Config.Cmd}} {{len .RootFS.Layers}}";
    let config = scene.sh(&format!("podman inspect -f '{format}' dfnode:{VERSION}"));
    assert_eq!(config, "[/usr/bin/dfnode] [run] 1");
    let root = scene.sh(&format!("podman image mount dfnode:{VERSION}"));
    scene.sh(&format!(
        "cp -a {root} /image; cd /image
         test $(grep -c 'BEGIN CERTIFICATE' etc/ssl/certs/ca-certificates.crt) -gt 100
         cat /usr/local/share/ca-certificates/lab-internet.crt >>etc/ssl/certs/ca-certificates.crt
         cp /etc/hosts etc/"
    ));
    downloads(scene, "chroot --userspec 4242:4242 /image ");
}
