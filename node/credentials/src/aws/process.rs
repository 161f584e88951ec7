//! Gets a key from the program that `credential_process` names.

use dfnode_source::one_line;
use reqsign_aws_v4::Credential;
use reqsign_core::CommandExecute as _;
use serde_json::Value;

use super::ini::words;
use super::sts::credential_of;
use crate::environment::LookupContext;

pub(super) async fn run(env: &LookupContext, command: &str) -> Result<Credential, String> {
    let words = words(command).ok_or("a quote is not closed")?;
    let words: Vec<_> = words.iter().map(String::as_str).collect();
    let (program, arguments) = words.split_first().ok_or("it names no program")?;
    let output = env.command_execute(program, arguments).await;
    let output = output.map_err(|error| error.to_string())?;
    if output.status != 0 {
        let said = String::from_utf8_lossy(&output.stderr);
        let said = said
            .trim()
            .lines()
            .next_back()
            .map(|it| format!(": {}", one_line(it)));
        return Err(format!(
            "{program} failed with exit code {}{}",
            output.status,
            said.unwrap_or_default()
        ));
    }
    let fields: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    if fields["Version"] != 1 {
        return Err(format!("{program} must print JSON with `\"Version\": 1`"));
    }
    credential_of(|name| fields[name].as_str().map(str::to_owned))
}
