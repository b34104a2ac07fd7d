//! The settings, from the URL and the environment.

use std::time::Duration;

use fencepost_core::{
    error::Error,
    secret::Secret,
    tls::{self, Policy},
    url::{
        StoreUrl,
        settings::{invalid, limit},
    },
};
use object_store::path::Path;
use url::Url;

use crate::{
    credentials::Login,
    login,
    profile::Profile,
    service::{Environment, Service, variable},
};

const OPTIONS: &str =
    "endpoint, credentials, credentials_file, identity, metadata_endpoint, poll_interval, clock_skew, timeout";
const S3_OPTIONS: &str = "region, profile, sse, sse_kms_key_id";
/// A write may take 3 s, and a release must have time to give up a silent connection within its own 5 s.
const TIMEOUT: Duration = Duration::from_secs(4);
/// A key has at most 1,024 bytes, and also contains the namespace and the name.
const MAX_PREFIX: usize = 512;

#[derive(Clone, Debug)]
pub(crate) struct Config {
    pub(crate) service: Service,
    pub(crate) bucket: String,
    /// The URL has no slash at its end.
    pub(crate) bucket_url: String,
    /// The region on S3, the account on Azure. Signatures and default endpoints name it.
    pub(crate) region_or_account: String,
    /// Empty, or with a slash at its end.
    pub(crate) prefix: String,
    pub(crate) login: Login,
    /// The credentials, for [`Login::Given`].
    pub(crate) secret: Option<Secret>,
    pub(crate) tls: Option<Policy>,
    pub(crate) metadata_endpoint: Option<String>,
    /// The server-side encryption that writes ask for, as the header of S3 names it.
    pub(crate) sse: Option<String>,
    pub(crate) sse_kms_key_id: Option<String>,
    pub(crate) poll_interval: Duration,
    pub(crate) clock_skew: Duration,
    pub(crate) timeout: Duration,
}

impl Config {
    pub(crate) fn from_url(url: StoreUrl) -> Result<Self, Error> {
        Self::read(url, &variable)
    }

    fn read(mut url: StoreUrl, env: Environment) -> Result<Self, Error> {
        let (service, option, own_options) = match url.scheme() {
            "s3" => (Service::S3, "region", S3_OPTIONS),
            "az" => (Service::Azure, "account", "account"),
            _ => return Err(invalid("the URL of a bucket begins with `s3:` or `az:`")),
        };

        let bucket = match (url.hosts(), url.user().or(url.password())) {
            ([bucket], None) if is_name(bucket) => bucket.clone(),
            _ => {
                let advice =
                    format!("write {}; the options `endpoint` and `credentials_file` take the rest", service.url());
                return Err(invalid("the URL must name one bucket, without a port or a login").advise(advice));
            }
        };

        // Its error is returned last, so that the user first hears of a mistake in the URL.
        let profile = login::choose(service, &mut url, env);
        let (region, usual_endpoint) =
            profile.as_ref().map(|found| (found.region.clone(), found.endpoint.clone())).unwrap_or_default();
        let region_or_account =
            url.take(option).or_else(|| default_region_or_account(service, region, env)).filter(|name| is_name(name));
        let region_or_account = region_or_account.ok_or_else(|| {
            invalid(format!("the {option} is missing or invalid")).advise(format!("add `?{option}=NAME`"))
        })?;

        let preset = env("AWS_ENDPOINT_URL_S3").or(env("AWS_ENDPOINT_URL")).filter(|_| service == Service::S3);
        let (sse, sse_kms_key_id) = if service == Service::S3 { encryption(&mut url)? } else { (None, None) };

        let config = Self {
            service,
            bucket_url: bucket_url(
                service,
                url.take("endpoint").or(preset).or(usual_endpoint),
                &bucket,
                &region_or_account,
            )?,
            bucket,
            region_or_account,
            prefix: prefix(url.path())?,
            login: Login::Given,
            secret: None,
            tls: None,
            sse,
            sse_kms_key_id,
            metadata_endpoint: url.take("metadata_endpoint").as_deref().map(endpoint).transpose()?,
            poll_interval: limit(&mut url, "poll_interval", Duration::from_secs(1))?,
            clock_skew: limit(&mut url, "clock_skew", Duration::from_secs(1))?,
            timeout: limit(&mut url, "timeout", TIMEOUT)?,
        };

        let tls = config.bucket_url.starts_with("https:").then(|| Policy::from_url(&mut url)).transpose()?;
        url.finish(&format!("{own_options}, {OPTIONS} (and for `https` endpoints {})", tls::OPTIONS))?;
        let Profile { login, secret, .. } = profile?;
        Ok(Self { login, secret, tls, ..config })
    }
}

/// The domain of a region's endpoints.
pub(crate) fn aws_domain(region: &str) -> &'static str {
    if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" }
}

fn default_region_or_account(service: Service, of_profile: Option<String>, env: Environment) -> Option<String> {
    match service {
        Service::S3 => env("AWS_REGION").or(env("AWS_DEFAULT_REGION")).or(of_profile).or(Some("us-east-1".to_owned())),
        Service::Azure => env("AZURE_STORAGE_ACCOUNT"),
    }
}

fn encryption(url: &mut StoreUrl) -> Result<(Option<String>, Option<String>), Error> {
    let key = url.take("sse_kms_key_id");
    let kind = url.take("sse").or(key.as_ref().map(|_| "aws:kms".to_owned()));
    let is_key = |key: &String| !key.is_empty() && key.bytes().all(|byte| byte.is_ascii_graphic());
    match (kind.as_deref(), &key) {
        (None | Some("AES256"), None) => Ok((kind, key)),
        (Some("aws:kms" | "aws:kms:dsse"), _) if key.iter().all(is_key) => Ok((kind, key)),
        _ => Err(invalid(
            "`sse` must be AES256, aws:kms or aws:kms:dsse, and only the last two take the id or ARN of a key",
        )),
    }
}

fn bucket_url(service: Service, named: Option<String>, bucket: &str, region_or_account: &str) -> Result<String, Error> {
    let domain = aws_domain(region_or_account);
    endpoint(&match (named, service) {
        (Some(named), _) => format!("{}/{bucket}", endpoint(&named)?),
        (None, Service::Azure) => format!("https://{region_or_account}.blob.core.windows.net/{bucket}"),
        // A wildcard certificate covers only one label.
        (None, Service::S3) if bucket.contains('.') => format!("https://s3.{region_or_account}.{domain}/{bucket}"),
        (None, Service::S3) => format!("https://{bucket}.s3.{region_or_account}.{domain}"),
    })
}

/// `object_store` panics on an address that either of these parsers rejects.
pub(crate) fn endpoint(text: &str) -> Result<String, Error> {
    let is_http = |url: &Url| matches!(url.scheme(), "http" | "https") && url.as_str().parse::<http::Uri>().is_ok();
    match Url::parse(text) {
        Ok(url) if is_http(&url) && !text.contains(['@', '?', '#']) => Ok(url.as_str().trim_end_matches('/').into()),
        _ => Err(invalid("the endpoint is invalid").advise("write https://HOST:PORT, without a login or options")),
    }
}

fn prefix(path: &str) -> Result<String, Error> {
    match Path::parse(path) {
        Ok(path) if path.as_ref().is_empty() => Ok(String::new()),
        Ok(path) if path.as_ref().len() <= MAX_PREFIX => Ok(format!("{path}/")),
        _ => Err(invalid(format!("the prefix can have up to {MAX_PREFIX} bytes, and no empty part, `.` or `..`"))),
    }
}

fn is_name(text: &str) -> bool {
    text.len() <= 255
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
}

#[cfg(test)]
mod tests;
