//! `dfnode ca`: manages the proxy's certificate authority and its entry in the system's trust store.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use dfnode_daemon::start::make_folder;
use dfnode_engines::Host;
use dfnode_engines::trust::Store;
use dfnode_proxy::{Ca, is_own_certificate};

use crate::args::{CaArgs, CaCommand};
use crate::config::node_folder;
use crate::exit::{Exit, Failure};
use crate::print;

/// `dfnode ca …`.
pub(crate) fn command(command: CaCommand) -> Result<Exit, Failure> {
    match command {
        CaCommand::Install(args) => install(&folder(&args)?),
        CaCommand::Path(args) => {
            let data = folder(&args)?;
            existing(&data)?;
            print::line(Ca::certificate_path(&data).display())
        }
        CaCommand::Print(args) => print::text(existing(&folder(&args)?)?.pem()),
        CaCommand::Remove(args) => remove(&folder(&args)?),
    }
}

fn folder(args: &CaArgs) -> Result<PathBuf, Failure> {
    node_folder(args.data.as_deref())
}

fn existing(data: &Path) -> Result<Ca, Failure> {
    let found = Ca::load(data)?;
    let absent = || {
        let what = format!(
            "there is no certificate authority in {}; `dfnode ca install` makes one",
            data.display()
        );
        Failure::new(Exit::Other, anyhow!(what))
    };
    found.ok_or_else(absent)
}

/// Loads or creates the CA.
pub(crate) fn load_or_create(data: &Path) -> Result<Ca, Failure> {
    make_folder(data)?;
    Ok(Ca::load_or_create(data)?)
}

fn install(data: &Path) -> Result<Exit, Failure> {
    let ca = load_or_create(data)?;
    let certificate = Ca::certificate_path(data);
    print::note(format!("the certificate is {}", certificate.display()));
    let host = Host::new(Path::new("/"), print::note);
    let store = Store::of(&host);
    if !rustix::process::geteuid().is_root() {
        let what = format!(
            "only root can change the trust store; run as root: {}",
            store.manual_command(&certificate)
        );
        return Err(Failure::new(Exit::Other, anyhow!(what)));
    }
    store.install(&host, ca.pem(), is_own_certificate)?;
    print::note(
        "added it to the system's trust store; running programs may need a restart \
         (dockerd and containerd do)",
    );
    Ok(Exit::Ok)
}

fn remove(data: &Path) -> Result<Exit, Failure> {
    let host = Host::new(Path::new("/"), print::note);
    Store::of(&host).remove(&host, is_own_certificate)?;
    for path in [Ca::key_path(data), Ca::certificate_path(data)] {
        match fs::remove_file(&path) {
            Ok(()) => print::note(format!("removed {}", path.display())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                let what = Err::<(), _>(error)
                    .with_context(|| format!("cannot remove {}", path.display()));
                what?;
            }
        }
    }
    print::note("a running node keeps using the old certificate authority until it is restarted");
    Ok(Exit::Ok)
}
