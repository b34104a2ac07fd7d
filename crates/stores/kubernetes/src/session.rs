//! The credentials from one reading of the kubeconfig or service account, and the connections that use them.

use std::{fmt::Write, sync::Arc, time::SystemTime};

use base64::{Engine, prelude::BASE64_STANDARD};
use fencepost_core::{
    error::Error,
    files::{Files, read_text},
    issued::{Fetched, Occasion},
    mutex::Mutex,
};
use http::{
    HeaderMap, HeaderName, HeaderValue, Request,
    header::{AUTHORIZATION, USER_AGENT},
};

use crate::{
    connection::Connection,
    failure,
    kubeconfig::{Access, Text, User},
    plugin, tls,
};

/// The most watches on one connection. An API server allows 100 streams by default.
const WATCHES_PER_CONNECTION: usize = 90;

pub(crate) struct Session {
    pub(crate) namespace: String,
    pub(crate) verifies_server: bool,
    /// What to do if the server rejects the credentials.
    pub(crate) cure: &'static str,
    pub(crate) requests: Arc<Connection>,
    watches: Mutex<Vec<Arc<Connection>>>,
    /// The server's URL. It may end with a path, as behind Rancher.
    server: String,
    headers: HeaderMap,
    token_file: Option<Files<HeaderValue>>,
}

impl Session {
    /// Blocks while it reads files and runs a credential plugin.
    pub(crate) fn start(mut access: Access, occasion: Occasion) -> Fetched<Self> {
        let expiry = ask_plugin(&mut access, occasion)?;
        let user = &access.user;
        let mut headers = impersonation(user)?;
        headers.insert(USER_AGENT, HeaderValue::from_static("fencepost"));
        headers.extend(authorization(user)?.map(|value| (AUTHORIZATION, value)));
        let token_file = match user.token_file.get().map(follow_token).transpose() {
            Err(_) if headers.contains_key(AUTHORIZATION) => None,
            followed => followed?,
        };

        let session = Self {
            namespace: access.namespace.clone(),
            verifies_server: tls::verifies_server(&access.cluster),
            cure: if user.auth_provider.is_some() { failure::REPLACE_PROVIDER } else { failure::RENEW },
            watches: Mutex::default(),
            server: access.cluster.server.0.clone(),
            headers,
            token_file,
            requests: Arc::new(Connection::new(access)?),
        };
        Ok((session, expiry))
    }

    pub(crate) fn sends_credentials(&self) -> bool {
        self.token_file.is_some() || self.headers.contains_key(AUTHORIZATION)
    }

    /// Adds the server's address and the credentials.
    pub(crate) fn authorize<B>(&self, mut request: Request<B>) -> Result<Request<B>, Error> {
        let uri = format!("{}{}", self.server, request.uri()).parse();
        *request.uri_mut() = uri.map_err(|_| failure::field("server", "is too long"))?;
        request.headers_mut().extend(self.headers.clone());
        if let Some(token) = &self.token_file {
            request.headers_mut().insert(AUTHORIZATION, (*token.newest()).clone());
        }
        Ok(request)
    }

    /// A connection with room for one more watch. The watch must keep the `Arc`. Watches never use up the streams of
    /// renewals.
    pub(crate) fn connection_for_watch(&self) -> Arc<Connection> {
        let mut all = self.watches.lock();
        let with_room = all.iter().find(|connection| Arc::strong_count(connection) <= WATCHES_PER_CONNECTION).cloned();
        with_room.unwrap_or_else(|| {
            let new = Arc::new(self.requests.another());
            all.push(new.clone());
            new
        })
    }

    pub(crate) fn disconnect(&self) {
        self.requests.reset();
        self.watches.lock().clear();
    }
}

/// Fills in the plugin's credentials, and returns their expiry. Like `kubectl`, it runs no plugin beside other
/// credentials.
fn ask_plugin(Access { cluster, user, .. }: &mut Access, occasion: Occasion) -> Result<Option<SystemTime>, Error> {
    let given =
        [&user.token, &user.token_file, &user.username, &user.client_certificate, &user.client_certificate_data];
    let Some(exec) = user.exec.as_ref().filter(|_| given.iter().all(|field| field.get().is_none())) else {
        return Ok(None);
    };
    let status = plugin::run(exec, cluster, occasion)?;
    user.token = status.token;
    user.client_certificate_data = Text(BASE64_STANDARD.encode(status.client_certificate_data.0));
    user.client_key_data = Text(BASE64_STANDARD.encode(status.client_key_data.0));
    Ok(status.expiration_timestamp.map(|time| time.0.into()))
}

fn authorization(user: &User) -> Result<Option<HeaderValue>, Error> {
    match (&user.auth_provider, user.username.get().zip(user.password.get())) {
        (Some(provider), _) => bearer("auth-provider", &plugin::provided_token(provider)?).map(Some),
        (None, Some((name, password))) => Ok(sensitive("Basic", &BASE64_STANDARD.encode(format!("{name}:{password}")))),
        (None, None) => user.token.get().map(|token| bearer("token", token)).transpose(),
    }
}

fn follow_token(path: &str) -> Result<Files<HeaderValue>, Error> {
    let path = path.to_owned();
    Files::read(vec![path.clone().into()], move || {
        let unreadable = || failure::misconfigured(format!("cannot read a token from {path}"));
        let text = read_text(path.as_ref()).map_err(|error| unreadable().caused_by(error))?;
        bearer("tokenFile", &text).map_err(|_| unreadable().advise("write only the token into this file"))
    })
}

/// A text with spaces inside is no token. It may be a file with other secrets, so it must not reach the server.
fn bearer(field: &str, token: &str) -> Result<HeaderValue, Error> {
    let token = Some(token.trim()).filter(|token| !token.is_empty() && !token.contains(char::is_whitespace));
    let header = token.and_then(|token| sensitive("Bearer", token));
    header.ok_or_else(|| failure::field(field, "is empty, or has a space or a control character inside"))
}

fn sensitive(scheme: &str, credentials: &str) -> Option<HeaderValue> {
    let mut header = HeaderValue::from_bytes(format!("{scheme} {credentials}").as_bytes()).ok()?;
    header.set_sensitive(true);
    Some(header)
}

/// <https://kubernetes.io/docs/reference/access-authn-authz/authentication/#user-impersonation>
fn impersonation(user: &User) -> Result<HeaderMap, Error> {
    let mut headers = HeaderMap::new();
    let mut add = |field, what: &str, value: &str| {
        // Names need not be ASCII, and `http` accepts such a value only as bytes.
        let value = HeaderValue::from_bytes(value.as_bytes());
        let header = HeaderName::try_from(format!("impersonate-{what}")).ok().zip(value.ok());
        let added = header.and_then(|(name, value)| headers.try_append(name, value).ok());
        added.map(drop).ok_or_else(|| failure::field(field, "is too long, or has a control character"))
    };
    user.r#as.get().into_iter().try_for_each(|name| add("as", "user", name))?;
    user.as_uid.get().into_iter().try_for_each(|uid| add("as-uid", "uid", uid))?;
    user.as_groups.iter().flatten().try_for_each(|group| add("as-groups", "group", group))?;
    for (key, values) in user.as_user_extra.iter().flatten() {
        let what = key.bytes().fold("extra-".to_owned(), |mut what, byte| {
            let _ = write!(what, "%{byte:02x}"); // a string takes every write
            what
        });
        values.iter().try_for_each(|value| add("as-user-extra", &what, value))?;
    }
    Ok(headers)
}
