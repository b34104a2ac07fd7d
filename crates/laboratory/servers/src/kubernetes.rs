//! An API server of Kubernetes on its own etcd. It has no nodes, so it runs no pods.

use std::{
    fs,
    net::{SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::Command,
    thread,
    time::Duration,
};

use tempfile::TempDir;

use crate::{
    certificates::Certificates,
    description::{Description, LONG_AGO, StoreServer, forward_controls},
    etcd::EtcdCluster,
    in_memory, installed,
    patience::{happens_within, wait_until},
    port,
    process::{Process, controls, started},
};

const ADMIN_TOKEN: &str = "an-administrator-for-tests";
/// The manifest that users apply: a ServiceAccount, a Role and a RoleBinding.
const ROLE: &str = include_str!("kubernetes/role.yaml");
const HOW_TO_GET_IT: &str = "kube-apiserver, etcd, curl or openssl is missing: install `kubernetes-server` from \
                             conda-forge, and Debian's `etcd-server`, `curl` and `openssl`";

/// A server with the namespace `locks`. Clients log in as its service account `fencepost`.
#[derive(Debug)]
pub struct KubernetesServer {
    address: SocketAddr,
    process: Process,
    etcd: EtcdCluster,
    certificates: Certificates,
    directory: TempDir,
}

impl KubernetesServer {
    /// The store on these servers.
    pub const STORE: &'static Description = &Description {
        name: "kubernetes",
        title: "Kubernetes",
        feature: "kubernetes",
        missing: || {
            ["kube-apiserver", "etcd", "curl", "openssl"].map(installed).contains(&None).then_some(HOW_TO_GET_IT)
        },
        start: || Box::new(Self::start()),
        start_on: None,
        has_backups: false,
        expiry_lag: Duration::from_secs(4),
        crowd: 10,
    };

    /// Starts a server, which takes some seconds.
    pub fn start() -> Self {
        let server = started("kube-apiserver", || {
            let server = Self {
                address: port::free_address(),
                process: Process::default(),
                etcd: EtcdCluster::start(1),
                certificates: Certificates::make(&[], "client"),
                directory: in_memory("kubernetes-"),
            };
            server.try_launch().then_some(server)
        });
        server.add_namespace("locks");
        server.admin_kubeconfig(); // scripts find it beside the kubeconfig of the URL
        server
    }

    fn try_launch(&self) -> bool {
        let tokens = self.write("tokens.csv", &format!("{ADMIN_TOKEN},admin,1,system:masters\n"));
        let mut server = Command::new("kube-apiserver");
        server
            .args(["--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none"])
            .args(["--service-cluster-ip-range=127.1.0.0/24", "--authorization-mode=RBAC"])
            .arg(format!("--secure-port={}", self.address.port()))
            .arg(format!("--etcd-servers=http://{}", self.etcd.address(0)))
            .arg(format!("--token-auth-file={}", tokens.display()))
            .arg(format!("--service-account-issuer=https://{}", self.address))
            .args(["--service-account-key-file", &self.certificates.at("client.pem")])
            .args(["--service-account-signing-key-file", &self.certificates.at("client.key")])
            .args(["--client-ca-file", &self.certificates.at("ca.pem")])
            .args(["--tls-cert-file", &self.certificates.at("server.pem")])
            .args(["--tls-private-key-file", &self.certificates.at("server.key")])
            .env("GOGC", "300");
        self.process.start(&mut server, self.directory.path(), "kubernetes-server");

        let is_ready = || {
            thread::sleep(Duration::from_millis(200)); // each request costs a process
            self.request("GET", "/readyz", "").0 == 200
        };
        self.process.comes_up(|_| TcpStream::connect(self.address).is_ok())
            && happens_within(Duration::from_secs(30), is_ready)
    }

    controls!();

    /// Starts it again on the same address with the data it had.
    pub fn launch(&self) {
        assert!(self.try_launch(), "kube-apiserver does not answer: {}", self.log());
    }

    /// Creates a namespace with the project's Role, and returns the store's URL for its service account.
    pub fn add_namespace(&self, namespace: &str) -> String {
        self.create("/api/v1/namespaces", &format!("metadata: {{name: {namespace}}}"));
        let rbac = "apis/rbac.authorization.k8s.io";
        let kinds = [("api", "serviceaccounts"), (rbac, "roles"), (rbac, "rolebindings")];
        for ((group, kind), manifest) in kinds.into_iter().zip(ROLE.split("---\n")) {
            self.create(&format!("/{group}/v1/namespaces/{namespace}/{kind}"), manifest);
        }
        self.wait_for_permission(namespace, "fencepost", "verb: get");
        let kubeconfig = self.kubeconfig(namespace, &format!("token: {}", self.token(namespace, "fencepost")));
        format!("kubernetes://{namespace}?kubeconfig={}", kubeconfig.display())
    }

    /// Waits until a new binding takes effect for a request on Leases, such as `verb: get`.
    pub fn wait_for_permission(&self, namespace: &str, account: &str, request: &str) {
        let review = format!(
            "spec: {{user: 'system:serviceaccount:{namespace}:{account}', resourceAttributes: \
             {{namespace: {namespace}, group: coordination.k8s.io, resource: leases, {request}}}}}"
        );
        wait_until("the Role takes effect", || {
            self.create("/apis/authorization.k8s.io/v1/subjectaccessreviews", &review).contains(r#""allowed":true"#)
        });
    }

    /// A new token of a service account.
    pub fn token(&self, namespace: &str, account: &str) -> String {
        let path = format!("/api/v1/namespaces/{namespace}/serviceaccounts/{account}/token");
        let reply = self.create(&path, "spec: {expirationSeconds: 86400}");
        let token = reply.split(r#""token":""#).nth(1).and_then(|rest| rest.split('"').next());
        token.expect("a token").to_owned()
    }

    /// Writes a kubeconfig whose user has these fields, such as `token: abc`.
    pub fn kubeconfig(&self, name: &str, user: &str) -> PathBuf {
        self.write(name, &self.kubeconfig_text(user))
    }

    fn kubeconfig_text(&self, user: &str) -> String {
        format!(
            "apiVersion: v1\nkind: Config\ncurrent-context: test\n\
             contexts: [{{name: test, context: {{cluster: test, user: test}}}}]\n\
             clusters: [{{name: test, cluster: {{server: 'https://{}', certificate-authority: '{}'}}}}]\n\
             users: [{{name: test, user: {{{user}}}}}]\n",
            self.address,
            self.ca().display(),
        )
    }

    /// A kubeconfig with all permissions.
    pub fn admin_kubeconfig(&self) -> PathBuf {
        self.kubeconfig("admin", &format!("token: {ADMIN_TOKEN}"))
    }

    /// The certificate of its CA.
    pub fn ca(&self) -> PathBuf {
        self.certificates.path("ca.pem")
    }

    /// Its certificates. It accepts client certificates of their CA.
    pub fn certificates(&self) -> &Certificates {
        &self.certificates
    }

    /// Creates an object from YAML or JSON as the administrator, and returns it as JSON.
    pub fn create(&self, path: &str, object: &str) -> String {
        let (status, reply) = self.request("POST", path, object);
        assert_eq!(status, 201, "{path}: {reply}");
        reply
    }

    /// Sends YAML or a JSON merge patch as the administrator. Returns the status, or 0 without a reply, and the body.
    pub fn request(&self, method: &str, path: &str, body: &str) -> (u16, String) {
        let format = if method == "PATCH" { "merge-patch+json" } else { "yaml" };
        let mut curl = Command::new("curl");
        curl.args(["--disable", "--silent", "--noproxy", "*", "--max-time", "30", "--write-out", "\n%{http_code}"])
            .args(["--user-agent", "test", "--cacert", &self.certificates.at("ca.pem"), "--oauth2-bearer", ADMIN_TOKEN])
            .args(["--request", method, &format!("https://{}{path}", self.address)]);
        if !body.is_empty() {
            curl.args(["--header", &format!("Content-Type: application/{format}"), "--data-raw", body]);
        }
        let output = curl.output().expect(HOW_TO_GET_IT);
        let output = String::from_utf8_lossy(&output.stdout);
        let (body, status) = output.rsplit_once('\n').unwrap_or_default();
        (status.parse().unwrap_or_default(), body.to_owned())
    }

    /// Replaces a file in one step, since another test may be reading it.
    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.directory.path().join(name);
        let file = tempfile::NamedTempFile::new_in(&self.directory).expect("a temporary file");
        fs::write(&file, text).expect("a temporary file");
        file.persist(&path).expect("a temporary file");
        path
    }
}

impl StoreServer for KubernetesServer {
    forward_controls!();

    fn url_at(&self, address: SocketAddr) -> String {
        url(&self.directory.path().join("locks"), address)
    }

    fn url_with_plugin(&self, address: SocketAddr, folder: &Path) -> Option<String> {
        let issued = folder.join("issued");
        let status = format!(r#""token": "{}", "expirationTimestamp": "{LONG_AGO}""#, self.token("locks", "fencepost"));
        fs::write(&issued, format!(r#"{{"status": {{{status}}}}}"#)).expect("a temporary directory");
        let user = format!("exec: {{apiVersion: client.authentication.k8s.io/v1, command: cat, args: [{issued:?}]}}");
        fs::write(folder.join("kubeconfig"), self.kubeconfig_text(&user)).expect("a temporary directory");
        Some(url(&folder.join("kubeconfig"), address))
    }

    fn authority(&self) -> Option<PathBuf> {
        Some(self.ca())
    }

    fn forbidden_url(&self) -> String {
        url(&self.kubeconfig("forbidden", "token: wrong-password"), self.address)
    }
}

fn url(kubeconfig: &Path, address: SocketAddr) -> String {
    format!("kubernetes://locks?kubeconfig={}&server=https://{address}", kubeconfig.display())
}
