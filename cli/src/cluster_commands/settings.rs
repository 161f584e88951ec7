//! `dfnode config set`, `unset` and `list`, and the cluster's settings for `config print`.

use dfnode_cluster::commands::WithKey;
use dfnode_cluster::commands::settings::{
    ClusterSettings, ListSettings, SetSetting, UnsetSetting, for_zone,
};

use super::format::table_or;
use crate::args::{SettingArgs, SteerArgs};
use crate::client::{DaemonClient, node_of, warn_of_old_hosts};
use crate::config::Settings;
use crate::exit::{Exit, ExitError};
use crate::find_node::{DataDir, connect_if_trusted};
use crate::print;

pub(crate) async fn set(args: SettingArgs) -> Result<Exit, ExitError> {
    let Some((key, value)) = only_setting(&args)?.split_once('=') else {
        return Err(ExitError::usage(
            "write KEY=VALUE, such as total-limit=100M",
        ));
    };
    let (key, value) = (key.trim().to_owned(), value.trim().to_owned());
    let (steer, zone) = (steer_of(&args).await?, args.zone);
    let change = steer.call(SetSetting { key, value, zone }).await?;
    let shown = if steer.is_json {
        print::json(&change)
    } else {
        warn_of_old_hosts(&change.written.too_old);
        print::line(
            [vec![change.written.what], change.notes]
                .concat()
                .join("\n"),
        )
    };
    print::warnings(change.warning);
    shown
}

pub(crate) async fn unset(args: SettingArgs) -> Result<Exit, ExitError> {
    let request = UnsetSetting {
        key: only_setting(&args)?.to_owned(),
        zone: args.zone.clone(),
    };
    steer_of(&args).await?.write(request).await
}

/// Finds the daemon, whose folder `--config` may name.
async fn steer_of(args: &SettingArgs) -> Result<DaemonClient, ExitError> {
    let mut common = args.common.clone();
    if let Some(config) = args.config.as_deref() {
        let (found, _) = node_of(&common.data_dir, Some(config)).await?;
        common.data_dir.data = Some(found.folder().to_owned());
    }
    DaemonClient::of(&common).await
}

fn only_setting(args: &SettingArgs) -> Result<&str, ExitError> {
    match args.settings.as_slice() {
        [setting] => Ok(setting),
        _ => Err(ExitError::usage("--cluster takes one setting at a time")),
    }
}

pub(crate) async fn list(args: SteerArgs) -> Result<Exit, ExitError> {
    let steer = DaemonClient::of(&args).await?;
    let shown = steer.show(ListSettings {}, |settings| {
        let rows = settings.iter().map(|it| {
            [
                it.key.clone(),
                it.value.clone(),
                it.zone.clone().unwrap_or_default(),
            ]
        });
        table_or(
            "the cluster has no settings",
            ["KEY", "VALUE", "ZONE"],
            rows,
        )
    });
    shown.await
}

/// The cluster's settings for the daemon in the folder of `settings`, if one runs there.
pub(crate) async fn of_daemon(settings: &Settings) -> Option<ClusterSettings> {
    let mut client = connect_if_trusted(&DataDir::new(settings.data.clone()))
        .await
        .ok()?;
    let zone = client.status().await.ok()?.zone;
    let request = WithKey {
        key: None,
        command: ListSettings {},
    };
    Some(for_zone(
        client.call(&request).await.ok()?.ok()?.ok()?,
        &zone,
    ))
}
