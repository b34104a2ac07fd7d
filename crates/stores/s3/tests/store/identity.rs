//! Credentials that are not in the URL.
//!
//! A bug here could send a request to the cloud's metadata address. So the test runs in a network namespace that has
//! only loopback, and with no variables but its own.

use std::{env, fs, process::Command, sync::Arc, time::Duration};

use axum::{Router, extract::Request};
use fencepost_core::{error::ErrorKind, mutex::Mutex};
use fencepost_servers::{StoreServer, installed};
use http::StatusCode;

use crate::{
    TTL,
    access::{documented_policy, temporary_keys},
    assert_fails, minio, open,
    proxy::serve,
    steps::{is_renewed, now, renewed, take},
};

/// Runs `body` in a new process of this test, without a network.
fn isolated(test: &str, variables: &[(&str, &str)], body: impl Future<Output = ()>) {
    if env::var_os("FENCEPOST_ISOLATED").is_some() {
        let routes = fs::read_to_string("/proc/net/route").unwrap();
        assert!(routes.lines().count() <= 1, "the test can reach a network");
        return tokio::runtime::Runtime::new().unwrap().block_on(body);
    }
    let output = Command::new("unshare")
        .args(["--map-root-user", "--net", "sh", "-c", r#""$0" link set lo up && exec "$@""#])
        .args([installed("ip").expect("the package iproute2"), env::current_exe().unwrap()])
        .args(["--include-ignored", "--exact", &format!("identity::{test}")])
        .env_clear()
        .envs([("PATH", &*env::var("PATH").unwrap()), ("FENCEPOST_ISOLATED", "yes")])
        .envs(variables.iter().copied())
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success() && text.contains("1 passed"), "{text}");
}

#[test]
#[ignore = "needs MinIO, user namespaces"]
fn the_metadata_service_is_asked_only_on_request() {
    isolated("the_metadata_service_is_asked_only_on_request", &[], async {
        let server = minio();
        let [id, key, token] = temporary_keys(&server, &documented_policy());
        let keys = format!(
            r#"{{"AccessKeyId":"{id}","SecretAccessKey":"{key}","Token":"{token}","Expiration":"2100-01-01T00:00:00Z"}}"#
        );
        let requests = Arc::new(Mutex::new(0));
        let counter = requests.clone();
        let metadata = serve(Router::new().fallback(move |request: Request| async move {
            *counter.lock() += 1;
            match request.uri().path() {
                "/latest/api/token" | "/latest/meta-data/iam/security-credentials/" => Ok("role".to_owned()),
                "/latest/meta-data/iam/security-credentials/role" => Ok(keys),
                _ => Err(StatusCode::NOT_FOUND),
            }
        }));

        let url = server.url_with(server.address(), &format!("metadata_endpoint=http://{}", metadata.await));
        assert_fails(open(&url, "n").await, ErrorKind::InvalidInput, "no credentials");
        assert_eq!(*requests.lock(), 0);
        take(&open(&format!("{url}&identity=instance"), "n").await.unwrap(), "x", TTL).await;
        assert_eq!(*requests.lock(), 3, "the keys are fetched once");
        let without_role = open(&format!("{url}/other&identity=instance"), "n").await;
        assert_fails(without_role, ErrorKind::PermissionDenied, "assign a role");
    });
}

#[test]
#[ignore = "needs MinIO, user namespaces"]
fn keys_come_from_the_environment() {
    let server = minio();
    let credentials = server.credentials();
    let (id, key) = credentials.split_once(':').unwrap();
    isolated("keys_come_from_the_environment", &[("AWS_ACCESS_KEY_ID", id), ("AWS_SECRET_ACCESS_KEY", key)], async {
        take(&open(&server.url_with(server.address(), ""), "n").await.unwrap(), "x", TTL).await;
    });
}

/// The test's network namespace has this port for itself.
const AGENT: &str = "127.0.0.1:8170";

/// The agent issues keys that are about to expire, and then fails.
async fn outlast_the_agent() {
    let server = minio();
    let [id, key, token] = temporary_keys(&server, &documented_policy());
    let keys = format!(
        r#"{{"AccessKeyId":"{id}","SecretAccessKey":"{key}","Token":"{token}","Expiration":"2000-01-01T00:00:00Z"}}"#
    );
    let requests = Arc::new(Mutex::new(0));
    let counter = requests.clone();
    let agent = Router::new().fallback(move |request: Request| async move {
        *counter.lock() += 1;
        let is_known = request.uri() == "/keys" && request.headers()["authorization"] == "pod";
        (is_known && *counter.lock() == 1).then_some(keys).ok_or(StatusCode::INTERNAL_SERVER_ERROR)
    });
    tokio::spawn(axum::serve(tokio::net::TcpListener::bind(AGENT).await.unwrap(), agent).into_future());

    let url = server.url_with(server.address(), &format!("identity=instance&metadata_endpoint=http://{AGENT}"));
    let store = open(&url, "n").await.unwrap();
    let holder = take(&store, "x", TTL).await;
    let began = now();

    // A fetch has three tries, so the first refresh has failed by then.
    while *requests.lock() < 5 {
        assert!(is_renewed(&renewed(&store, &holder).await) && now().since(began) < TTL / 2);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[test]
#[ignore = "needs MinIO, user namespaces"]
fn a_holder_outlasts_an_agent_with_a_token() {
    let agent = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*format!("http://{AGENT}/keys"));
    let token = ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "pod");
    isolated("a_holder_outlasts_an_agent_with_a_token", &[agent, token], outlast_the_agent());
}

#[test]
#[ignore = "needs MinIO, user namespaces"]
fn a_holder_outlasts_an_agent_with_a_token_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "pod\n").unwrap();
    let agent = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*format!("http://{AGENT}/keys"));
    let token = ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", file.path().to_str().unwrap());
    isolated("a_holder_outlasts_an_agent_with_a_token_file", &[agent, token], outlast_the_agent());
}

#[test]
#[ignore = "needs MinIO, user namespaces"]
fn a_web_identity_gets_keys_from_the_token_service() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "pod").unwrap();

    let variables = [
        ("AWS_WEB_IDENTITY_TOKEN_FILE", file.path().to_str().unwrap()),
        ("AWS_ROLE_ARN", "role"),
        ("AWS_ENDPOINT_URL_STS", &format!("http://{AGENT}")),
    ];
    isolated("a_web_identity_gets_keys_from_the_token_service", &variables, async {
        let server = minio();
        let [id, key, token] = temporary_keys(&server, &documented_policy());
        let keys = format!(
            "<Response><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>{id}</AccessKeyId><SecretAccessKey>{key}\
             </SecretAccessKey><SessionToken>{token}</SessionToken><Expiration>2100-01-01T00:00:00Z</Expiration>\
             </Credentials></AssumeRoleWithWebIdentityResult></Response>"
        );
        let service = Router::new().fallback(move |request: Request| async move {
            request.uri().to_string().contains("WebIdentityToken=pod").then_some(keys).ok_or(StatusCode::FORBIDDEN)
        });
        tokio::spawn(axum::serve(tokio::net::TcpListener::bind(AGENT).await.unwrap(), service).into_future());
        let url = server.url_with(server.address(), &format!("identity=instance&metadata_endpoint=http://{AGENT}"));
        take(&open(&url, "n").await.unwrap(), "x", TTL).await;
    });
}

#[test]
#[ignore = "needs user namespaces, ip"]
fn a_client_secret_gets_the_token_for_azure() {
    let variables = [
        ("AZURE_CLIENT_ID", "worker"),
        ("AZURE_TENANT_ID", "tenant"),
        ("AZURE_CLIENT_SECRET", "hunter2"),
        ("AZURE_AUTHORITY_HOST", &format!("http://{AGENT}")),
    ];

    isolated("a_client_secret_gets_the_token_for_azure", &variables, async {
        let service = Router::new().fallback(|headers: http::HeaderMap, body: String| async move {
            match headers.get("authorization") {
                None if body.contains("client_secret=hunter2") => Ok(r#"{"access_token":"abc","expires_in":3600}"#),
                Some(token) if token == "Bearer abc" => Err((StatusCode::NOT_FOUND, "<Code>ContainerNotFound</Code>")),
                _ => Err((StatusCode::FORBIDDEN, "")),
            }
        });
        tokio::spawn(axum::serve(tokio::net::TcpListener::bind(AGENT).await.unwrap(), service).into_future());
        let url =
            format!("az://b?account=a&endpoint=http://{AGENT}&metadata_endpoint=http://{AGENT}&identity=instance");
        assert_fails(open(&url, "n").await, ErrorKind::Misconfigured, "has no container");
    });
}

/// Azurite takes tokens only over TLS and does not verify them, so this looks at the request.
#[test]
#[ignore = "needs user namespaces, ip"]
fn a_managed_identity_signs_the_requests_to_azure() {
    isolated("a_managed_identity_signs_the_requests_to_azure", &[("AZURE_CLIENT_ID", "worker")], async {
        let seen = Arc::new(Mutex::new(None));
        let authorization = seen.clone();
        let address = serve(Router::new().fallback(move |request: Request| async move {
            *authorization.lock() = request.headers().get("authorization").cloned();
            let is_for_token = request.uri().query().is_some_and(|query| query.contains("client_id=worker"));
            is_for_token.then_some(r#"{"access_token":"abc","expires_on":"4102444800"}"#).ok_or(StatusCode::FORBIDDEN)
        }))
        .await;
        let url = format!("az://b?account=a&endpoint=http://{address}&metadata_endpoint=http://{address}/token");
        let opened = open(&format!("{url}&identity=instance"), "n").await;
        assert_fails(opened, ErrorKind::PermissionDenied, "grant the role");
        assert_eq!(seen.lock().take().unwrap(), "Bearer abc");
    });
}

/// Serves as an identity service that fails every request with this reply. Returns the number of its requests.
async fn failing_agent(status: StatusCode, body: &'static str) -> Arc<Mutex<u32>> {
    let requests = Arc::new(Mutex::new(0));
    let counter = requests.clone();
    let agent = Router::new().fallback(move || async move {
        *counter.lock() += 1;
        (status, body)
    });
    tokio::spawn(axum::serve(tokio::net::TcpListener::bind(AGENT).await.unwrap(), agent).into_future());
    requests
}

#[test]
#[ignore = "needs user namespaces, ip"]
fn an_azure_token_that_is_not_ready_is_an_outage() {
    isolated("an_azure_token_that_is_not_ready_is_an_outage", &[], async {
        let requests = failing_agent(StatusCode::NOT_FOUND, "").await;
        let url =
            format!("az://b?account=a&endpoint=http://{AGENT}&metadata_endpoint=http://{AGENT}&identity=instance");
        assert_fails(open(&url, "n").await, ErrorKind::Unavailable, "try again");
        assert!(*requests.lock() >= 3, "the request is repeated");
    });
}

#[test]
#[ignore = "needs user namespaces, ip"]
fn an_unreachable_identity_provider_is_an_outage() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "pod").unwrap();
    let variables = [
        ("AWS_WEB_IDENTITY_TOKEN_FILE", file.path().to_str().unwrap()),
        ("AWS_ROLE_ARN", "role"),
        ("AWS_ENDPOINT_URL_STS", &format!("http://{AGENT}")),
    ];
    isolated("an_unreachable_identity_provider_is_an_outage", &variables, async {
        let requests = failing_agent(StatusCode::BAD_REQUEST, "<Code>IDPCommunicationError</Code>").await;
        let url = format!("s3://bucket?endpoint=http://{AGENT}&metadata_endpoint=http://{AGENT}&identity=instance");
        assert_fails(open(&url, "n").await, ErrorKind::Unavailable, "try again");
        assert!(*requests.lock() >= 3, "the request is repeated");
    });
}
