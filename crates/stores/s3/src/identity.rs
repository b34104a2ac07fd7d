//! Fetches temporary credentials: those of the machine or pod, or those of a profile's `credential_process`.

use std::{
    io,
    process::{Command, Stdio},
    sync::Arc,
    time::SystemTime,
};

use fencepost_core::{
    error::{Error, ErrorKind, Operation},
    files::read_text,
    http::Http,
    issued::Occasion,
    mutex::Mutex,
    plugin::{on_thread, plugin_name, run_plugin},
    tls::Policy,
    url::settings::invalid,
};
use http::{Request, header::AUTHORIZATION, request::Builder};
use object_store::{
    aws::{AmazonS3ConfigKey, AwsCredential, AwsCredentialProvider},
    azure::{AzureConfigKey, AzureCredential, AzureCredentialProvider},
    client::HttpRequestBody,
};
use serde::Deserialize;

use crate::{
    client::{self, Client},
    config::{Config, aws_domain, endpoint},
    credentials::{Login, Process, checked_keys},
    failure::Failure,
    service::{Service, variable},
    transport::{Peer, Transport},
};

const EC2: &str = "http://169.254.169.254";
const ECS: &str = "http://169.254.170.2";
/// An expiry in the past, since `object_store` does not expose the real one. The client then asks that crate's cache
/// often, which sends no request while its credentials last.
const SOON: Option<SystemTime> = Some(SystemTime::UNIX_EPOCH);

type Fetched = Result<(Client, Option<SystemTime>), Failure>;

/// Makes clients of the bucket with new credentials.
pub(crate) struct Issuer {
    config: Config,
    bucket: Transport,
    web_identity: Mutex<Option<AwsCredentialProvider>>,
    azure: Mutex<Option<AzureCredentialProvider>>,
}

/// The reply of EC2, of a container's agent and of a process.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Keys {
    access_key_id: String,
    secret_access_key: String,
    #[serde(alias = "SessionToken")]
    token: Option<String>,
    expiration: Option<String>,
}

impl Issuer {
    pub(crate) fn new(config: Config, bucket: Transport) -> Self {
        Self { config, bucket, web_identity: Mutex::default(), azure: Mutex::default() }
    }

    pub(crate) async fn fetch(&self, occasion: Occasion) -> Result<(Client, Option<SystemTime>), Error> {
        if occasion == Occasion::Rejection {
            // The providers' caches would return the rejected credentials again.
            self.web_identity.lock().take();
            self.azure.lock().take();
        }
        let fetched = match &self.config.login {
            Login::Process(process) => self.of_process(process.clone(), occasion).await,
            _ => tokio::time::timeout(self.config.timeout, self.of_instance())
                .await
                .unwrap_or_else(|_| Err(unavailable("the identity service did not answer in time").into())),
        };
        fetched.map_err(|failure| failure.explain(&self.config))
    }

    /// <https://docs.aws.amazon.com/cli/latest/userguide/cli-configure-sourcing-external.html>
    async fn of_process(&self, Process { program, arguments }: Process, occasion: Occasion) -> Fetched {
        let output = on_thread(move || {
            let mut command = Command::new(&program);
            command.args(arguments).stdin(Stdio::null());
            if occasion != Occasion::First {
                command.stderr(Stdio::null()); // a refresh must not write into the output of the user's command
            }
            run_plugin(&mut command).map_err(|error| {
                let program = plugin_name(&command);
                let message = format!("the profile's `credential_process` {program:?} failed: {error}");
                match error.kind() {
                    io::ErrorKind::Other => unavailable(message).advise("run it to see why"),
                    _ => invalid(message).advise("install it, or correct the profile"),
                }
            })
        });
        self.with_keys(&output.await?, "`credential_process`")
    }

    /// Tries the sources of an identity in the same order as the AWS command.
    async fn of_instance(&self) -> Fetched {
        if self.config.service == Service::Azure {
            return self.of_azure().await;
        }
        if let Some((file, role)) = variable("AWS_WEB_IDENTITY_TOKEN_FILE").zip(variable("AWS_ROLE_ARN")) {
            return self.of_web_identity(file, role).await;
        }
        let relative = variable("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI").map(|path| format!("{ECS}{path}"));
        let reply = match relative.or(variable("AWS_CONTAINER_CREDENTIALS_FULL_URI")) {
            Some(url) => ask_agent(&url).await?,
            None => ask_ec2(self.config.metadata_endpoint.as_deref().unwrap_or(EC2)).await?,
        };
        self.with_keys(reply.as_bytes(), "the identity service")
    }

    fn with_keys(&self, json: &[u8], source: &str) -> Fetched {
        let malformed = || unavailable(format!("{source} returned no valid `AccessKeyId` and `SecretAccessKey`"));
        let keys: Keys = serde_json::from_slice(json).map_err(|_| malformed())?;
        let token = keys.token.as_deref().filter(|token| !token.is_empty());
        let checked = checked_keys(&keys.access_key_id, &keys.secret_access_key, token).ok_or_else(malformed)?;
        let expiry = keys.expiration.and_then(|time| humantime::parse_rfc3339(&time).ok());
        Ok((Client::s3(&self.config, self.bucket.clone(), checked)?, expiry))
    }

    async fn of_web_identity(&self, file: String, role: String) -> Fetched {
        let provider = cached(&self.web_identity, || {
            let region = &self.config.region_or_account;
            let usual = format!("https://sts.{region}.{}", aws_domain(region));
            let builder = client::s3_builder(&self.config, transport()?)
                .with_config(AmazonS3ConfigKey::WebIdentityTokenFile, file)
                .with_config(AmazonS3ConfigKey::RoleArn, role)
                .with_config(
                    AmazonS3ConfigKey::RoleSessionName,
                    variable("AWS_ROLE_SESSION_NAME").unwrap_or("WebIdentitySession".into()),
                )
                .with_config(AmazonS3ConfigKey::StsEndpoint, address("AWS_ENDPOINT_URL_STS")?.unwrap_or(usual));
            Ok(builder.build()?.credentials().clone())
        })?;
        let AwsCredential { key_id, secret_key, token } = &*provider.get_credential().await?;
        let keys = checked_keys(key_id, secret_key, token.as_deref());
        let keys = keys.ok_or_else(|| unavailable("the identity service returned invalid keys"))?;
        Ok((Client::s3(&self.config, self.bucket.clone(), keys)?, SOON))
    }

    async fn of_azure(&self) -> Fetched {
        let provider = cached(&self.azure, || {
            let settings = [
                (AzureConfigKey::ClientId, variable("AZURE_CLIENT_ID")),
                (AzureConfigKey::ClientSecret, variable("AZURE_CLIENT_SECRET")),
                (AzureConfigKey::AuthorityId, word("AZURE_TENANT_ID")?),
                (AzureConfigKey::FederatedTokenFile, variable("AZURE_FEDERATED_TOKEN_FILE")),
                (AzureConfigKey::AuthorityHost, address("AZURE_AUTHORITY_HOST")?),
                (AzureConfigKey::MsiEndpoint, self.config.metadata_endpoint.clone().or(address("IDENTITY_ENDPOINT")?)),
            ];
            word("IDENTITY_HEADER")?; // `object_store` reads it

            let settings = settings.into_iter().filter_map(|(key, value)| Some((key, value?)));
            let builder = client::azure_builder(&self.config, transport()?);
            let builder = settings.fold(builder, |builder, (key, value)| builder.with_config(key, value));
            Ok(builder.build()?.credentials().clone())
        })?;

        match &*provider.get_credential().await? {
            AzureCredential::BearerToken(token) if !token.contains(char::is_control) => {
                Ok((Client::azure(&self.config, self.bucket.clone(), AzureConfigKey::Token, token)?, SOON))
            }
            _ => Err(unavailable("the identity service returned an invalid token").into()),
        }
    }
}

/// Warns of variables that ask for another identity than the one that the client takes.
pub(crate) fn warn_of_unused(service: Service) {
    let (unused, cure) = match service {
        Service::S3 if variable("AWS_ROLE_ARN").is_none() => ("AWS_WEB_IDENTITY_TOKEN_FILE", "set AWS_ROLE_ARN too"),
        Service::S3 => return,
        Service::Azure => ("AZURE_CLIENT_CERTIFICATE_PATH", "use AZURE_CLIENT_SECRET or a managed identity"),
    };
    if variable(unused).is_some() {
        tracing::warn!("`identity=instance` ignores {unused}, and takes another identity; {cure}");
    }
}

/// <https://docs.aws.amazon.com/sdkref/latest/guide/feature-container-credentials.html>
async fn ask_agent(url: &str) -> Result<String, Failure> {
    let token = match variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE") {
        Some(path) => Some(read_text(path.as_ref()).map_err(|error| invalid(format!("cannot read {path}: {error}")))?),
        None => variable("AWS_CONTAINER_AUTHORIZATION_TOKEN"),
    };
    let request = token.iter().fold(Request::get(url), |request, token| request.header(AUTHORIZATION, token.trim()));
    ask(&transport()?, request, "AWS_CONTAINER_CREDENTIALS_FULL_URI or its token").await
}

/// <https://docs.aws.amazon.com/AWSEC2/latest/UserGuide/instance-metadata-security-credentials.html>
async fn ask_ec2(endpoint: &str) -> Result<String, Failure> {
    const SOURCE: &str = "the reply of the metadata service";
    let transport = transport()?;
    let request = Request::put(format!("{endpoint}/latest/api/token")).header("content-length", 0);
    let token = ask(&transport, request.header("x-aws-ec2-metadata-token-ttl-seconds", 600), SOURCE).await?;
    let get = |role: &str| {
        Request::get(format!("{endpoint}/latest/meta-data/iam/security-credentials/{role}"))
            .header("x-aws-ec2-metadata-token", token.trim())
    };
    let role = ask(&transport, get(""), SOURCE).await?;
    ask(&transport, get(role.trim()), SOURCE).await
}

/// `source` is where the request's address and headers come from.
async fn ask(transport: &Transport, request: Builder, source: &str) -> Result<String, Failure> {
    let request = request.body(HttpRequestBody::empty());
    let request = request.map_err(|_| invalid(format!("{source} has a character that HTTP does not allow")))?;
    let body = transport.send(request).await?.into_body().bytes().await.unwrap_or_default(); // it is in memory
    Ok(String::from_utf8_lossy(&body).into_owned())
}

fn cached<T: Clone>(cache: &Mutex<Option<T>>, make: impl FnOnce() -> Result<T, Failure>) -> Result<T, Failure> {
    let mut cache = cache.lock();
    let value = cache.take().map_or_else(make, Ok)?;
    Ok(cache.insert(value).clone())
}

/// A variable with a URL. `object_store` panics on an invalid one.
fn address(name: &str) -> Result<Option<String>, Error> {
    variable(name).map(|url| endpoint(&url).map_err(|_| invalid(format!("{name} is no valid URL")))).transpose()
}

/// A variable that goes into a path or a header. `object_store` panics on an invalid one.
fn word(name: &str) -> Result<Option<String>, Error> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.+/=".contains(c);
    match variable(name) {
        Some(text) if !text.chars().all(is_allowed) => Err(invalid(format!("{name} has an invalid character"))),
        text => Ok(text),
    }
}

/// The URL's TLS settings are for the bucket alone. A host without CAs can still ask a metadata service in plain HTTP.
fn transport() -> Result<Transport, Error> {
    let client = |tls| Http::new("the identity service", tls, 0);
    let http = client(Some(Policy::default())).or_else(|_| client(None))?;
    Ok(Transport { http: Arc::new(http), peer: Peer::Identity })
}

fn unavailable(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::Unavailable, Operation::Open, message).not_applied()
}
