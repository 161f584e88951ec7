//! Images that run.

use std::path::Path;
use std::process::Command;

use serde_json::json;

use crate::binary::dfnode_path;
use crate::lab::Job;
use crate::registries::Storage;
use crate::registries::image::Layer;

/// Fills the current folder with a shell and its utilities.
const BUSYBOX: &str = r#"
install -D "$(command -v busybox)" bin/busybox
for applet in $(busybox --list | grep -vx busybox); do ln -s busybox "bin/$applet"; done
"#;

/// Fills the current folder like `packaging/image`, with the program `$0`. Its own authorities are unknown to the lab.
const DFNODE: &str = r#"
install -Ds "$0" usr/bin/dfnode
ldd "$0" | grep -o '/[^ ]*' | xargs -I{} install -D {} .{}
install -D /etc/ld.so.cache etc/ld.so.cache
install -dm1777 tmp
install -dm711 var/lib/dfnode
install -d etc/ssl/certs
awk 1 /usr/share/ca-certificates/mozilla/*.crt >etc/ssl/certs/ca-certificates.crt
"#;

/// Stores the images `pause` and `dfnode`, and returns a layer with busybox.
pub(super) fn store(storage: &Storage, scratch: &Path) -> Layer {
    let busybox = layer(storage, scratch, BUSYBOX, Path::new("sh"));
    let sleep = json!({"Entrypoint": ["/bin/sleep", "1000000"]});
    storage.image_running("pause", vec![busybox.clone()], &sleep);
    store_dfnode(storage, scratch, "dfnode", Path::new(dfnode_path()));
    busybox
}

/// Stores an image for the chart with this `program`.
pub fn store_dfnode(storage: &Storage, scratch: &Path, repository: &str, program: &Path) {
    let run = json!({"Env": ["PATH=/usr/bin"], "Entrypoint": ["/usr/bin/dfnode"], "Cmd": ["run"]});
    storage.image_running(
        repository,
        vec![layer(storage, scratch, DFNODE, program)],
        &run,
    );
}

fn layer(storage: &Storage, scratch: &Path, script: &str, program: &Path) -> Layer {
    let folder = tempfile::tempdir_in(scratch).unwrap();
    let script = format!("umask 022; mkdir root; cd root\n{script}\ntar -cf ../layer .");
    let mut shell = Command::new("sh");
    shell.current_dir(&folder);
    shell.args(["-ec", &script]).arg(program);
    Job::new(shell).run().expect_success(&script);
    storage.layer(std::fs::read(folder.path().join("layer")).unwrap())
}
