//! Runs a [credential plugin](https://kubernetes.io/docs/reference/config-api/client-authentication.v1/).

use std::{
    io::{self, IsTerminal, stdin},
    process::{Command, Stdio},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use fencepost_core::{
    error::{Error, one_line},
    issued::Occasion,
    plugin::{plugin_name, run_plugin},
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{
    failure,
    kubeconfig::{AuthProvider, Cluster, Exec, Text},
    tls,
};

/// The extension of a cluster that is meant for its plugin.
const EXTENSION: &str = "client.authentication.k8s.io/exec";

/// What a plugin returns.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Status {
    pub(crate) token: Text,
    pub(crate) client_certificate_data: Text,
    pub(crate) client_key_data: Text,
    pub(crate) expiration_timestamp: Option<Time>,
}

#[derive(Deserialize)]
struct ExecCredential {
    status: Status,
}

/// Blocks until the plugin ends.
pub(crate) fn run(exec: &Exec, cluster: &Cluster, occasion: Occasion) -> Result<Status, Error> {
    let program = exec.command.get().ok_or_else(|| failure::kubeconfig("`exec` in the kubeconfig has no `command`"))?;
    // Only the first run may use the terminal. After that, the user's command reads from it.
    let is_interactive = occasion == Occasion::First && exec.interactive_mode.0 != "Never" && stdin().is_terminal();
    let mut spec = json!({"interactive": is_interactive});
    if exec.provide_cluster_info == Some(true) {
        spec["cluster"] = describe(cluster)?;
    }
    let request = json!({"apiVersion": exec.api_version.0, "kind": "ExecCredential", "spec": spec});
    let mut command = Command::new(program);
    command.args(exec.args.iter().flatten());
    command.envs(exec.env.iter().flatten().filter_map(|variable| Some((variable.name.get()?, &variable.value.0))));
    command.env("KUBERNETES_EXEC_INFO", request.to_string());
    let output = output_of(command, is_interactive, exec.install_hint.get())?;
    let status = serde_saphyr::from_slice(&output).ok().map(|credential: ExecCredential| credential.status);
    status
        .filter(|status| status.token.get().or(status.client_certificate_data.get()).is_some())
        .ok_or_else(|| failure::plugin("its output is no ExecCredential with a token or a certificate"))
}

/// The token of an `auth-provider`, the forerunner of plugins. Of these, `kubectl` still has `oidc`; `gcp` runs a
/// command.
pub(crate) fn provided_token(provider: &AuthProvider) -> Result<String, Error> {
    let field = |name| provider.config.as_ref()?.get(name)?.get();
    let token = match field("cmd-path").filter(|_| field("id-token").is_none()) {
        None => field("id-token").or(field("access-token")).map(str::to_owned),
        Some(program) => {
            let mut command = Command::new(program);
            command.args(field("cmd-args").unwrap_or_default().split_whitespace());
            let output = output_of(command, false, None)?;
            let key = field("token-key").unwrap_or("access_token").trim_matches(['"', '{', '}', '$', '.']);
            let output = serde_json::from_slice::<Value>(&output).unwrap_or_default();
            key.split('.').fold(&output, |value, name| &value[name]).as_str().map(str::to_owned)
        }
    };
    token.ok_or_else(|| {
        failure::misconfigured("`auth-provider` in the kubeconfig has no token").advise(failure::REPLACE_PROVIDER)
    })
}

fn output_of(mut command: Command, is_interactive: bool, install_hint: Option<&str>) -> Result<Vec<u8>, Error> {
    if !is_interactive {
        command.stdin(Stdio::null()).stderr(Stdio::null());
    }
    run_plugin(&mut command).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidInput => {
            let program = plugin_name(&command);
            failure::misconfigured(format!("cannot start the kubeconfig's credential plugin {program:?}: {error}"))
                .advise(install_hint.map_or_else(|| "install it, or correct `command`".to_owned(), one_line))
        }
        _ => failure::plugin(error),
    })
}

fn describe(cluster: &Cluster) -> Result<Value, Error> {
    let extension = cluster.extensions.iter().flatten().find(|extension| extension.name.0 == EXTENSION);
    Ok(json!({
        "server": cluster.server.0,
        "tls-server-name": cluster.tls_server_name.get(),
        "insecure-skip-tls-verify": cluster.insecure_skip_tls_verify,
        "certificate-authority-data": tls::ca_pem(cluster)?.map(|pem| BASE64_STANDARD.encode(pem)),
        "proxy-url": cluster.proxy_url.get(),
        "config": extension.map(|extension| &extension.extension),
    }))
}
