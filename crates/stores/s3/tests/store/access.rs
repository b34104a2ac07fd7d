//! Credentials, permissions and TLS.

use std::fs;

use fencepost_core::{claim::Patience, diagnosis::Severity, error::ErrorKind};
use fencepost_servers::{Certificates, Nginx, ObjectServer, StoreServer, manual};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::{
    TTL, assert_fails, azurite, minio, open,
    proxy::{Fault, Proxy},
    steps::*,
};

pub(crate) fn documented_policy() -> String {
    manual::example("stores/s3.md", "arn:aws:s3").replace("BUCKET", "bucket").replace("PREFIX", "app")
}

/// Key id, secret key and session token from MinIO's own token service.
pub(crate) fn temporary_keys(server: &ObjectServer, policy: &str) -> [String; 3] {
    let mut curl = std::process::Command::new("curl");
    curl.args(["-q", "--noproxy", "*", "--aws-sigv4", "aws:amz:us-east-1:sts", "--user", &server.credentials()]);
    curl.args(["--data", "Action=AssumeRole&Version=2011-06-15", "--data-urlencode", &format!("Policy={policy}")]);
    let reply = String::from_utf8(curl.arg(format!("http://{}/", server.address())).output().unwrap().stdout).unwrap();
    ["<AccessKeyId>", "<SecretAccessKey>", "<SessionToken>"]
        .map(|element| reply.split(element).nth(1).expect(&reply).split('<').next().unwrap().to_owned())
}

fn url_with(server: &ObjectServer, credentials: &str) -> String {
    server.url_with(server.address(), &format!("credentials={}", utf8_percent_encode(credentials, NON_ALPHANUMERIC)))
}

#[tokio::test]
#[ignore = "needs MinIO, Azurite"]
async fn c4_the_documented_permissions_suffice_and_missing_ones_are_named() {
    let s3 = minio();
    let writer = temporary_keys(&s3, &documented_policy()).join(":");
    let reader = temporary_keys(&s3, &documented_policy().replace(r#", "s3:PutObject""#, "")).join(":");
    for (server, writer, reader, grant) in [
        (s3, &*writer, &*reader, "s3:PutObject on arn:aws:s3:::bucket/app/policy/*"),
        (azurite(), ObjectServer::SAS_TOKEN, ObjectServer::READ_ONLY_SAS_TOKEN, "Storage Blob Data Contributor"),
    ] {
        let writer = open(&url_with(&server, writer), "policy").await.unwrap();
        take(&writer, "x", TTL).await;
        says(&writer.diagnose().await.unwrap(), "rights", Severity::Ok, "may read");
        let reader = open(&url_with(&server, reader), "policy").await.unwrap();
        assert_eq!(reader.inspect(None).await.unwrap().len(), 1);
        assert_fails(reader.claim(&claim("y", TTL), Patience::Once).await, ErrorKind::PermissionDenied, grant);
        says(&reader.diagnose().await.unwrap(), "rights", Severity::Unusable, grant);
    }
}

#[tokio::test]
#[ignore = "needs MinIO"]
async fn doctor_does_not_deny_locks_to_a_client_that_only_cannot_list() {
    let server = minio();
    let keys = temporary_keys(&server, &documented_policy().replace("s3:ListBucket", "s3:GetBucketLocation")).join(":");
    let store = open(&url_with(&server, &keys), "unlisted").await.unwrap();
    take(&store, "x", TTL).await;
    says(&store.diagnose().await.unwrap(), "rights", Severity::Risk, "s3:ListBucket");
}

#[tokio::test]
#[ignore = "needs old MinIO"]
async fn a_client_that_may_write_only_later_probes_the_server_then() {
    let (proxy, url) = Proxy::before(&ObjectServer::old_minio().into()).await;
    proxy.on_next_write(Fault::Refuse(403, "AccessDenied"));
    let store = open(&url, "later").await.unwrap();
    assert_fails(store.claim(&claim("x", TTL), Patience::Once).await, ErrorKind::Misconfigured, "ignores");
}

#[tokio::test]
#[ignore = "needs MinIO, Azurite"]
async fn c4_a_missing_bucket_and_bad_credentials_are_named() {
    for (server, create) in [(minio(), "aws s3 mb s3://absent"), (azurite(), "container create --name absent")] {
        assert_fails(open(&server.url().replace("//bucket", "//absent"), "n").await, ErrorKind::Misconfigured, create);
        assert_fails(open(&server.forbidden_url(), "n").await, ErrorKind::PermissionDenied, "refused the credentials");
        for malformed in ["no key", "a:", "a\u{7}:b"] {
            assert_fails(open(&url_with(&server, malformed), "n").await, ErrorKind::InvalidInput, "must be");
        }
    }
}

#[tokio::test]
#[ignore = "needs MinIO, Azurite"]
async fn no_part_of_a_file_in_another_format_is_sent() {
    let s3 = [
        "aws_access_key_id = a\naws_secret_access_key = hunter2",
        "AWS_SECRET_ACCESS_KEY=hunter2\nAWS_ACCESS_KEY_ID=a",
        "Access key ID,Secret access key\na,hunter2",
        r#"{"AccessKeyId":"a","SecretAccessKey":"hunter2"}"#,
        "bucket:AKIA0123456789ABCDEF:hunter2",
        "a:hunter2\nb:hunter2",
        "a\nb\nsecret = hunter2",
        "[default]\nsecret = hunter2",
    ];
    let azure = ["AccountKey=hunter2;SharedAccessSignature=sv=1&sp=r", "https://host/bucket?sv=1&sig=hunter2"];
    for (server, texts) in [(minio(), &s3[..]), (azurite(), &azure)] {
        let (proxy, url) = Proxy::before(&server).await;
        let file = tempfile::NamedTempFile::new().unwrap();
        let url = format!("{}={}", url.rsplit_once('=').unwrap().0, file.path().display());
        for text in texts {
            fs::write(&file, text).unwrap();
            assert_fails(open(&url, "n").await, ErrorKind::InvalidInput, "credentials");
            assert_eq!(proxy.take_methods(), "", "{text}");
        }
    }
}

/// The proxy stands for Object Lock and for a policy that demands encryption. MinIO checks both headers.
#[tokio::test]
#[ignore = "needs MinIO"]
async fn writes_have_a_checksum_and_ask_for_encryption_on_request() {
    let (proxy, url) = Proxy::before(&minio()).await;
    proxy.plan(|request| match (request.method.as_str(), |name| request.headers.contains_key(name)) {
        ("PUT", has) if !has("x-amz-checksum-sha256") => Some(Fault::Refuse(400, "InvalidRequest")),
        ("PUT", has) if !has("x-amz-server-side-encryption") => Some(Fault::Refuse(403, "AccessDenied")),
        _ => None,
    });
    let plain = open(&url, "sse").await.unwrap();
    assert_fails(plain.claim(&claim("x", TTL), Patience::Once).await, ErrorKind::PermissionDenied, "`sse=AES256`");
    says(&plain.diagnose().await.unwrap(), "rights", Severity::Unusable, "`sse=AES256`");
    for options in ["sse=AES256", "sse=aws:kms", "sse_kms_key_id=tests"] {
        passed(&open(&format!("{url}&{options}"), "sse").await.unwrap(), &claim("x", TTL)).await;
    }

    let denial = "AccessDenied</Code><Message>not authorized to perform: kms:GenerateDataKey</Message><Code>";
    proxy.plan(move |request| (request.method == "PUT").then_some(Fault::Refuse(403, denial)));
    let grant = "kms:GenerateDataKey and kms:Decrypt";
    assert_fails(plain.claim(&claim("x", TTL), Patience::Once).await, ErrorKind::PermissionDenied, grant);
    says(&plain.diagnose().await.unwrap(), "rights", Severity::Unusable, grant);
}

#[tokio::test]
#[ignore = "needs Azurite"]
async fn c4_a_firewall_of_azure_is_named() {
    let (proxy, url) = Proxy::before(&azurite()).await;
    proxy.plan(|_| Some(Fault::Refuse(403, "AuthorizationFailure")));
    assert_fails(open(&url, "n").await, ErrorKind::PermissionDenied, "firewall");
}

#[tokio::test]
#[ignore = "needs MinIO"]
async fn a_lease_outlives_its_session_token() {
    let server = minio();
    let (proxy, url) = Proxy::before(&server).await;
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, temporary_keys(&server, &documented_policy()).join("\n")).unwrap();
    let url = format!("{}={}", url.rsplit_once('=').unwrap().0, file.path().display());
    let store = open(&url, "rotation").await.unwrap();
    let holder = take(&store, "x", TTL).await;
    proxy.plan(|request| request.headers.get("x-amz-security-token").map(|_| Fault::Refuse(400, "ExpiredToken")));
    assert_fails(renewed(&store, &holder).await, ErrorKind::Unavailable, "ExpiredToken");
    fs::write(&file, server.credentials()).unwrap();
    assert!(is_renewed(&renewed(&store, &holder).await));
}

#[tokio::test]
#[ignore = "needs MinIO"]
async fn an_https_endpoint_is_verified() {
    let server = minio();
    let files = Certificates::make(&[], "client");
    let nginx = Nginx::start_with_tls(
        &format!("location / {{ proxy_pass http://{}; proxy_set_header Host $http_host; }}", server.address()),
        &files,
    );
    let url = server.url_at(nginx.address()).replace("http:", "https:");
    take(&open(&format!("{url}&ca={}", files.at("ca.pem")), "tls").await.unwrap(), "x", TTL).await;
    assert_fails(open(&url, "tls").await, ErrorKind::Misconfigured, "no TLS connection");
}
