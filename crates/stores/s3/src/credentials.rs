//! The forms of credentials. The client checks them before it sends any part, since a file in another format can have
//! a secret where a request shows the key id or the session token.

use std::fmt;

use fencepost_core::{error::Error, url::settings::invalid};
use object_store::{aws::AwsCredential, azure::AzureConfigKey};

/// Where the credentials come from.
#[derive(Clone, Debug)]
pub(crate) enum Login {
    /// Keys from the URL, a file, the environment or a profile. They are in `Config::secret`.
    Given,
    Process(Process),
    Instance,
}

/// The `credential_process` of a profile.
#[derive(Clone)]
pub(crate) struct Process {
    pub(crate) program: String,
    pub(crate) arguments: Vec<String>,
}

/// Leaves out the arguments, which may contain a secret.
impl fmt::Debug for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Process").field(&self.program).finish()
    }
}

/// Reads `KEY_ID:SECRET_KEY[:SESSION_TOKEN]`, or the same with one part on each line.
pub(crate) fn parse_keys(text: &str) -> Result<AwsCredential, Error> {
    let parts: Vec<_> = if text.contains('\n') { text.lines().collect() } else { text.split(':').collect() };
    let keys = match parts[..] {
        [id, key] => checked_keys(id, key, None),
        [id, key, token] => checked_keys(id, key, Some(token)),
        _ => None,
    };
    keys.ok_or_else(|| {
        invalid("the credentials must be KEY_ID:SECRET_KEY or KEY_ID:SECRET_KEY:SESSION_TOKEN")
            .advise("a file may also have one part on each line, or the format of ~/.aws/credentials")
    })
}

/// Returns `None` unless each part has the usual format. `object_store` also panics on a control character in a header.
pub(crate) fn checked_keys(id: &str, key: &str, token: Option<&str>) -> Option<AwsCredential> {
    let is_word = |text: &str, allowed: &str| {
        !text.is_empty() && text.chars().all(|c| c.is_alphanumeric() || allowed.contains(c))
    };
    let has_prefix_of_id = key.starts_with("AKIA") || key.starts_with("ASIA");
    let is_shifted = has_prefix_of_id && key.len() == 20;
    let is_list_of_pairs = id.contains(':') && key.contains(':');
    let is_valid = is_word(id, "-_.@+/:$%~!*&^")
        && !key.is_empty()
        && !key.contains(char::is_control)
        && token.is_none_or(|token| is_word(token.trim_end_matches('='), "-_.+/=~"))
        && !is_shifted
        && !is_list_of_pairs;
    is_valid.then(|| AwsCredential { key_id: id.into(), secret_key: key.into(), token: token.map(Into::into) })
}

/// Whether the text is a SAS token, which goes into each request, or else must be an account key, which does not.
pub(crate) fn azure_kind(text: &str) -> AzureConfigKey {
    let is_parameter = |pair: &str| {
        pair.split_once('=').is_some_and(|(name, value)| {
            name.bytes().all(|byte| byte.is_ascii_alphanumeric()) && !value.contains(char::is_whitespace)
        })
    };
    let mut pairs = text.trim().trim_start_matches('?').split('&').filter(|pair| !pair.is_empty());
    let is_sas = pairs.clone().all(is_parameter) && pairs.any(|pair| pair.starts_with("sig="));
    if is_sas { AzureConfigKey::SasKey } else { AzureConfigKey::AccessKey }
}
