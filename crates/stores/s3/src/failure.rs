//! Why a request failed, and what that means for the user.

use std::{error::Error as StdError, fmt, iter::successors, sync::Arc};

use fencepost_core::{
    error::{Error, ErrorKind, Operation, one_line},
    secret::LoginError,
};
use http::response::Parts;

use crate::{config::Config, service::Service};

#[derive(Clone, Debug)]
pub(crate) enum Failure {
    /// The server's reply. Its text is left out, since it can quote the request with its token.
    Refused {
        status: u16,
        code: String,
        region: Option<String>,
        /// Whether the text names a permission of KMS.
        names_kms: bool,
    },
    Other(Arc<Error>),
}

impl Failure {
    pub(crate) fn from_reply(head: &Parts, body: &[u8]) -> Self {
        let body = String::from_utf8_lossy(body);
        let field = |header: &str, element: &str| {
            let header = head.headers.get(header).and_then(|value| value.to_str().ok());
            header.or_else(|| body.split(element).nth(1)?.split('<').next()).map(one_line)
        };
        Self::Refused {
            status: head.status.as_u16(),
            code: field("x-ms-error-code", "<Code>").unwrap_or_default(),
            region: field("x-amz-bucket-region", "<Region>"),
            names_kms: ["kms:GenerateDataKey", "kms:Decrypt"].iter().any(|permission| body.contains(permission)),
        }
    }

    /// Another 404 is about the bucket, or from a proxy. It must not make a lock look free.
    pub(crate) fn is_missing(&self) -> bool {
        matches!(self.reply(), (404, "NoSuchKey" | "BlobNotFound"))
    }

    /// The condition failed, or requests overlapped. Azure also has 409 and 412 for leased or immutable blobs.
    pub(crate) fn is_conflict(&self) -> bool {
        match self.reply() {
            (409, code) => matches!(code, "ConditionalRequestConflict" | "OperationAborted" | "BlobAlreadyExists"),
            (412, code) => !code.starts_with("Lease"),
            _ => self.is_missing(),
        }
    }

    pub(crate) fn is_unauthorized(&self) -> bool {
        self.reply().0 == 401
    }

    pub(crate) fn is_bad_login(&self) -> bool {
        let (status, code) = self.reply();
        let signs = ["Signature", "AccessKey", "Token", "Authentication", "AuthorizationFailure"];
        status == 401 || (status < 500 && signs.iter().any(|sign| code.contains(sign)))
    }

    pub(crate) fn reply(&self) -> (u16, &str) {
        match self {
            Self::Refused { status, code, .. } => (*status, code),
            Self::Other(_) => (0, ""),
        }
    }

    pub(crate) fn explain(self, config: &Config) -> Error {
        let Config { service, bucket, .. } = config;
        let region = match &self {
            Self::Other(error) => return error.copied(),
            Self::Refused { region, .. } => region.as_ref().filter(|region| **region != config.region_or_account),
        };
        let error = |kind, what: &str| Error::new(kind, Operation::Open, format!("{} {what} ({self})", service.name()));
        let misconfigured = |what: &str| error(ErrorKind::Misconfigured, what).not_applied();
        let denied = |what| error(ErrorKind::PermissionDenied, what).not_applied();

        match (self.reply(), region) {
            ((_, "NoSuchBucket"), _) => misconfigured(&format!("has no bucket `{bucket}`"))
                .advise(format!("create it: aws s3 mb s3://{bucket}")),
            ((_, "ContainerNotFound"), _) => misconfigured(&format!("has no container `{bucket}`"))
                .advise(format!("create it: az storage container create --name {bucket}")),
            ((_, "RequestTimeTooSkewed"), _) => misconfigured("refused the time").advise("correct this host's clock"),
            // Azure sends this code if its network rules block the client, and Azurite also for a wrong key.
            ((_, "AuthorizationFailure"), _) => denied("blocked this host, or refused the credentials").advise(
                "check that the storage account's firewall or a private endpoint admits this host, and then check the \
                 credentials",
            ),
            _ if self.is_bad_login() => denied("refused the credentials").advise("correct or renew them"),
            ((400 | 403, code), _)
                if code.starts_with("KMS.") || matches!(self, Self::Refused { names_kms: true, .. }) =>
            {
                denied("cannot use the KMS key")
                    .advise("grant kms:GenerateDataKey and kms:Decrypt on it, and check that it is enabled")
            }
            ((403, _), _) => denied("denied access").advise(permissions(config)),
            ((501, _), _) if config.sse.is_some() => {
                misconfigured("lacks a feature").advise("set up its encryption, or remove `sse`")
            }
            ((501, _), _) => misconfigured("lacks a feature").advise("use a server that supports conditional writes"),
            ((429, _), _) => error(ErrorKind::Unavailable, "limits the rate of requests").not_applied(),
            ((408 | 499.., _) | (_, "RequestTimeout"), _) => error(ErrorKind::Unavailable, "is unavailable"),
            ((300..=400, _), Some(region)) => {
                misconfigured("has the bucket in another region").advise(format!("add `region={region}` to the URL"))
            }
            _ => misconfigured("refused the request").advise(format!("check the settings of {}", config.bucket_url)),
        }
    }
}

fn permissions(Config { service, bucket, prefix, .. }: &Config) -> String {
    match service {
        Service::S3 => format!(
            "grant s3:ListBucket on arn:aws:s3:::{bucket}, and s3:GetObject and s3:PutObject on \
             arn:aws:s3:::{bucket}/{prefix}*; `prune` also needs s3:DeleteObject; if the bucket's policy demands \
             encryption, add `sse=AES256` or `sse=aws:kms` to the URL"
        ),
        Service::Azure => format!(
            "grant the role Storage Blob Data Contributor on the container `{bucket}`, or use a SAS token with the \
             permissions rwdl"
        ),
    }
}

pub(crate) fn not_understood(why: impl fmt::Display) -> Error {
    Error::new(ErrorKind::Misconfigured, Operation::Open, format!("the request to the bucket failed: {why}"))
        .advise("check the endpoint, any proxy before it, and the credentials")
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Other(Arc::new(error))
    }
}

/// Finds the transport's failure among the causes.
impl From<object_store::Error> for Failure {
    fn from(error: object_store::Error) -> Self {
        let mut causes = successors(error.source(), |&cause| cause.source());
        let ours = causes.find_map(|cause| cause.downcast_ref::<Self>()).cloned();
        ours.unwrap_or_else(|| not_understood(one_line(&error.to_string())).into())
    }
}

impl LoginError for Failure {
    fn refusal(&self) -> Option<String> {
        self.is_bad_login().then(|| format!("the server refused the credentials ({self})"))
    }

    fn outage(message: String) -> Self {
        Error::outage(message).into()
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused { status, code, .. } => f.write_str(format!("HTTP {status} {code}").trim_end()),
            Self::Other(error) => error.fmt(f),
        }
    }
}

impl StdError for Failure {}
