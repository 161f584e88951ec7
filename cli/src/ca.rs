//! `dfnode ca`: manages the proxy's certificate authority and its entry in the system's trust store.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use dfnode_daemon::node_config::make_folder;
use dfnode_engines::HostFiles;
use dfnode_engines::trust::TrustStore;
use dfnode_proxy::{Ca, is_own_certificate};

use crate::args::{CaArgs, CaCommand};
use crate::config::{SYSTEM_DATA, node_folder};
use crate::exit::{Exit, ExitError};
use crate::print;

/// `dfnode ca …`.
pub(crate) fn command(command: CaCommand) -> Result<Exit, ExitError> {
    match command {
        CaCommand::Install(args) => install(&folder(&args)?),
        CaCommand::Path(args) => {
            existing(&args)?;
            print::line(Ca::certificate_path(&folder(&args)?).display())
        }
        CaCommand::Print(args) => print::text(existing(&args)?.pem()),
        CaCommand::Remove(args) => remove(&folder(&args)?),
    }
}

fn folder(args: &CaArgs) -> Result<PathBuf, ExitError> {
    node_folder(args.data.as_deref())
}

fn existing(args: &CaArgs) -> Result<Ca, ExitError> {
    let data = folder(args)?;
    let system = args.data.is_none().then(|| Path::new(SYSTEM_DATA));
    Ca::load(&data)?.ok_or_else(|| ExitError::new(Exit::Other, anyhow!(absence(&data, system))))
}

/// Says that `data` has no authority. A user who has named no folder probably means that of the `system`'s node.
fn absence(data: &Path, system: Option<&Path>) -> String {
    let may_have_one = |it: &&Path| *it != data && Ca::key_path(it).try_exists().unwrap_or(true);
    let advice = system.filter(may_have_one).map_or_else(
        || "`dfnode ca install` makes one".to_owned(),
        |it| {
            format!(
                "for that of the host's node in {}, run this command as root",
                it.display()
            )
        },
    );
    format!(
        "there is no certificate authority in {}; {advice}",
        data.display()
    )
}

/// Loads or creates the CA.
pub(crate) fn load_or_create(data: &Path) -> Result<Ca, ExitError> {
    make_folder(data)?;
    Ok(Ca::load_or_create(data)?)
}

fn install(data: &Path) -> Result<Exit, ExitError> {
    let ca = load_or_create(data)?;
    let certificate = Ca::certificate_path(data);
    print::note(format!("the certificate is {}", certificate.display()));
    let host = HostFiles::new(Path::new("/"), print::note);
    let store = TrustStore::of(&host);
    if !rustix::process::geteuid().is_root() {
        let what = format!(
            "only root can change the trust store; run as root: {}",
            store.manual_command(&certificate)
        );
        return Err(ExitError::new(Exit::Other, anyhow!(what)));
    }
    store.install(&host, ca.pem(), is_own_certificate)?;
    print::note(
        "added it to the system's trust store; running programs may need a restart \
         (dockerd and containerd do)",
    );
    Ok(Exit::Ok)
}

fn remove(data: &Path) -> Result<Exit, ExitError> {
    let host = HostFiles::new(Path::new("/"), print::note);
    TrustStore::of(&host).remove(&host, is_own_certificate)?;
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
