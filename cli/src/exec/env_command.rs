//! `dfnode env`: prints the variables of `dfnode exec`.

use anyhow::anyhow;
use dfnode_node::outbound::origin::Authority;

use super::variables::{EnvPlan, Variable};
use super::{ask_node, ca_bundle};
use crate::args::{EnvArgs, EnvFormat};
use crate::exit::{Exit, ExitError};
use crate::print;

/// The chart's service for pods, if it is installed as its guide shows.
const POD_ADDRESS: &str = "dfnode-proxy.kube-system:65003";

pub(crate) async fn command(args: &EnvArgs) -> Result<Exit, ExitError> {
    ca_bundle::hide_copied_secrets();
    let is_container = matches!(args.format, EnvFormat::Dockerfile | EnvFormat::Pod);
    if !is_container && (args.address.is_some() || args.bundle.is_some()) {
        return Err(ExitError::usage(
            "--address and --bundle need `--format dockerfile` or `--format pod`",
        ));
    }
    let address = args.address.as_deref();
    if address.is_some_and(|address| Authority::parse(address, None).is_none()) {
        return Err(ExitError::usage(
            "--address: write HOST:PORT, such as 10.0.0.1:65003",
        ));
    }
    let bundle = args.bundle.as_deref();
    if bundle.is_some_and(|path| !path.starts_with('/') || path.contains(char::is_control)) {
        return Err(ExitError::usage(
            "--bundle: write the file's absolute path in the container",
        ));
    }
    let node = async || {
        let view = ask_node(&args.data_dir, None).await;
        view.map_err(|why| ExitError::new(Exit::Other, anyhow!(why)))
    };
    let plan = match (args.format, address) {
        (EnvFormat::Bundle, _) => {
            let missing = "the node has no certificate authority; run this as root";
            let authority = node().await?.authority;
            let authority =
                authority.ok_or_else(|| ExitError::new(Exit::Other, anyhow!(missing)))?;
            return print::text(&ca_bundle::joined(&ca_bundle::system_roots(), &authority));
        }
        (EnvFormat::Shell, _) => {
            let view = ask_node(&args.data_dir, None).await;
            // A login script must go on, and programs then work without the node.
            view.and_then(|view| EnvPlan::for_this_process(&view))
                .unwrap_or_else(|why| EnvPlan {
                    variables: Vec::new(),
                    limits: vec![format!("no variables are set, because {why}")],
                })
        }
        (_, Some(address)) => EnvPlan::for_container(address, bundle),
        (EnvFormat::Pod, None) => EnvPlan::for_container(POD_ADDRESS, bundle),
        (EnvFormat::Dockerfile, None) => {
            EnvPlan::for_container(&node().await?.proxy.to_string(), bundle)
        }
    };
    for limit in &plan.limits {
        print::note(format!("dfnode: {limit}"));
    }
    print::text(&render(args.format, &plan.variables))
}

fn render(format: EnvFormat, variables: &[Variable]) -> String {
    let line = |(name, value): &Variable| {
        let quoted = serde_json::Value::from(&**value).to_string();
        match format {
            EnvFormat::Dockerfile => format!("ARG {name}={}\n", quoted.replace('$', "\\$")),
            EnvFormat::Pod => format!(
                "  - name: {name}\n    value: {}\n",
                quoted.replace("$(", "$$(")
            ),
            EnvFormat::Shell | EnvFormat::Bundle => {
                let quoted = shlex::try_quote(value).unwrap_or_default();
                format!("export {name}={quoted}\n")
            }
        }
    };
    let first = if format == EnvFormat::Pod {
        "env:\n"
    } else {
        ""
    };
    first.to_owned() + &variables.iter().map(line).collect::<String>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_stays_text_in_every_format() {
        let variables = [("A", "a \"$(b)".to_owned())];
        for (format, expected) in [
            (EnvFormat::Shell, "export A='a \"$(b)'\n"),
            (EnvFormat::Dockerfile, "ARG A=\"a \\\"\\$(b)\"\n"),
            (
                EnvFormat::Pod,
                "env:\n  - name: A\n    value: \"a \\\"$$(b)\"\n",
            ),
        ] {
            assert_eq!(render(format, &variables), expected);
        }
    }
}
