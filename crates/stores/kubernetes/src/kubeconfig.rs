//! Reads kubeconfigs by the
//! [rules of `kubectl`](https://kubernetes.io/docs/concepts/configuration/organize-cluster-access-kubeconfig/).
//!
//! # Design
//!
//! **The types are this crate's own.** Rejected: those of `kube`. They take an empty field for a value, fail on
//! entries that the context does not use, and read files of any size.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use fencepost_core::{error::Error, files::read_at_most};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use serde_saphyr::options::{DuplicateKeyPolicy, NonFiniteFloatPolicy, Options};

use crate::failure;

const MAX_MEBIBYTES: u64 = 16;

/// The cluster, user and namespace of one context. No type here has `Debug`, which could show a secret.
#[derive(Clone, Default)]
pub(crate) struct Access {
    pub(crate) namespace: String,
    pub(crate) cluster: Cluster,
    pub(crate) user: User,
}

/// Here and below, an empty field is the same as a missing one.
#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct Cluster {
    pub(crate) server: Text,
    pub(crate) tls_server_name: Text,
    pub(crate) insecure_skip_tls_verify: Option<bool>,
    pub(crate) certificate_authority: Text,
    pub(crate) certificate_authority_data: Text,
    pub(crate) proxy_url: Text,
    pub(crate) extensions: Option<Vec<Extension>>,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Extension {
    pub(crate) name: Text,
    pub(crate) extension: Value,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct User {
    pub(crate) token: Text,
    #[serde(rename = "tokenFile")]
    pub(crate) token_file: Text,
    pub(crate) username: Text,
    pub(crate) password: Text,
    pub(crate) client_certificate: Text,
    pub(crate) client_certificate_data: Text,
    pub(crate) client_key: Text,
    pub(crate) client_key_data: Text,
    pub(crate) r#as: Text,
    pub(crate) as_uid: Text,
    pub(crate) as_groups: Option<Vec<String>>,
    pub(crate) as_user_extra: Option<BTreeMap<String, Vec<String>>>,
    pub(crate) auth_provider: Option<AuthProvider>,
    pub(crate) exec: Option<Exec>,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct AuthProvider {
    pub(crate) config: Option<BTreeMap<String, Text>>,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Exec {
    pub(crate) api_version: Text,
    pub(crate) command: Text,
    pub(crate) args: Option<Vec<String>>,
    pub(crate) env: Option<Vec<Variable>>,
    pub(crate) install_hint: Text,
    pub(crate) interactive_mode: Text,
    pub(crate) provide_cluster_info: Option<bool>,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Variable {
    pub(crate) name: Text,
    pub(crate) value: Text,
}

/// A string that may be missing, `null` or empty.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Text(pub(crate) String);

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct File {
    current_context: Text,
    contexts: Option<Vec<Entry>>,
    clusters: Option<Vec<Entry>>,
    users: Option<Vec<Entry>>,
}

/// An entry in the list of clusters, users or contexts.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Entry {
    name: Text,
    context: Option<Context>,
    cluster: Option<Cluster>,
    user: Option<User>,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
struct Context {
    cluster: Text,
    user: Text,
    namespace: Text,
}

/// Returns the name of the context, which is the current one unless `wanted` names another, and its settings.
/// Missing files are skipped. Of two entries with one name, the first counts.
pub(crate) fn read(paths: &[PathBuf], wanted: Option<&str>) -> Result<(String, Access), Error> {
    let files = read_all(paths)?;
    let find = |list: fn(&File) -> &Option<Vec<Entry>>, name: &str| {
        let mut entries =
            files.iter().flat_map(|(folder, file)| list(file).iter().flatten().map(move |entry| (*folder, entry)));
        entries.find(|(_, entry)| entry.name.0 == name)
    };
    let name = wanted.or_else(|| files.iter().find_map(|(_, file)| file.current_context.get()));
    let name = name.ok_or_else(|| failure::kubeconfig("the kubeconfig has no `current-context`"))?;
    let context = find(|file| &file.contexts, name).and_then(|(_, entry)| entry.context.clone());
    let context = context.ok_or_else(|| failure::kubeconfig(format!("the kubeconfig has no context {name:?}")))?;
    let cluster = find(|file| &file.clusters, &context.cluster.0)
        .and_then(|(folder, entry)| Some(entry.cluster.clone()?.beside(folder)))
        .ok_or_else(|| failure::kubeconfig(format!("the kubeconfig lacks the `cluster` of the context {name:?}")))?;
    let user =
        find(|file| &file.users, &context.user.0).and_then(|(folder, entry)| Some(entry.user.clone()?.beside(folder)));
    let namespace = context.namespace.get().unwrap_or("default").to_owned();
    Ok((name.to_owned(), Access { namespace, cluster, user: user.unwrap_or_default() }))
}

/// Each document of each file, with the file's folder.
fn read_all(paths: &[PathBuf]) -> Result<Vec<(&Path, File)>, Error> {
    let mut files = Vec::new();
    let mut missing = Vec::new();
    for path in paths {
        let shown = path.display();
        let text = match read_at_most(MAX_MEBIBYTES, path).and_then(decode) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                missing.push(shown.to_string());
                continue;
            }
            Err(error) => return Err(failure::kubeconfig(format!("cannot read the kubeconfig {shown}: {error}"))),
        };

        let documents = serde_saphyr::from_multiple_with_options::<File>(&text, lenient_yaml()).map_err(|error| {
            // The parser's own message would quote secrets.
            let line = error.location().map(|location| format!(" in line {}", location.line())).unwrap_or_default();
            failure::kubeconfig(format!("the kubeconfig {shown} is malformed{line}"))
        })?;
        files.extend(documents.into_iter().map(|file| (path.parent().unwrap_or(path), file)));
    }

    if missing.len() == paths.len() {
        return Err(failure::kubeconfig(format!("there is no kubeconfig at {}", missing.join(" or "))));
    }
    Ok(files)
}

/// The parser's defaults refuse files that `kubectl` reads, or that a template has written with quotes.
fn lenient_yaml() -> Options {
    serde_saphyr::options! {
        duplicate_keys: DuplicateKeyPolicy::LastWins,
        non_finite_float_policy: NonFiniteFloatPolicy::AsString, // a hash such as 12e4567
        coerce_quoted_scalars: true,
        budget: serde_saphyr::budget! { enforce_alias_anchor_ratio: false }, // the other limits still bound the work
    }
}

/// Decodes UTF-8, or UTF-16 with a byte order mark, which is what PowerShell writes.
fn decode(bytes: Vec<u8>) -> io::Result<String> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    if is_malformed { Err(io::Error::other("it is neither UTF-8 nor UTF-16")) } else { Ok(text.into_owned()) }
}

impl Cluster {
    fn beside(mut self, folder: &Path) -> Self {
        self.certificate_authority.resolve(folder);
        self
    }
}

impl User {
    fn beside(mut self, folder: &Path) -> Self {
        // The system looks for a bare name on the PATH.
        let command = self.exec.as_mut().map(|exec| &mut exec.command);
        let command = command.filter(|command| command.0.contains(std::path::is_separator));
        for path in
            [&mut self.token_file, &mut self.client_certificate, &mut self.client_key].into_iter().chain(command)
        {
            path.resolve(folder);
        }
        self
    }
}

impl Text {
    pub(crate) fn get(&self) -> Option<&str> {
        Some(self.0.as_str()).filter(|text| !text.is_empty())
    }

    fn resolve(&mut self, folder: &Path) {
        if let Some(path) = self.get() {
            *self = folder.join(path).into();
        }
    }
}

impl From<PathBuf> for Text {
    fn from(path: PathBuf) -> Self {
        Self(path.display().to_string())
    }
}

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Option::deserialize(deserializer).map(|text| Self(text.unwrap_or_default()))
    }
}
