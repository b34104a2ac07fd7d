//! If `kubectl` can log in with a kubeconfig, so can the store. Otherwise the error names the field.

use std::{fs, path::Path};

use base64::{Engine, prelude::BASE64_STANDARD};
use fencepost_core::error::ErrorKind;
use fencepost_servers::Certificates;
use serde_json::json;

use crate::{access::fails, steps::*, *};

const EXEC: &str = "apiVersion: client.authentication.k8s.io/v1, interactiveMode: Never";

/// It also has a context that nobody uses, without a cluster.
fn kubeconfig(cluster: &str, user: &str) -> String {
    format!(
        "apiVersion: v1\nkind: Config\ncurrent-context: test\npreferences:\n\
         contexts: [{{name: other, context: {{}}}}, {{name: test, context: {{cluster: c, user: u, namespace: ''}}}}]\n\
         clusters: [{{name: c, cluster: {{{cluster}}}}}]\nusers: [{{name: u, user: {{{user}}}}}]\n"
    )
}

async fn open_with(folder: &Path, text: impl AsRef<[u8]>) -> Result<Arc<dyn Store>, Error> {
    fs::write(folder.join("config"), text).unwrap();
    open(&format!("kubernetes://locks?timeout=20s&kubeconfig={}/config", folder.display())).await
}

fn write_plugin(path: &Path, first: &str, status: &Value) {
    let credential =
        json!({"apiVersion": "client.authentication.k8s.io/v1", "kind": "ExecCredential", "status": status});
    fs::write(path, format!("{first}\ncat <<'END'\n{credential}\nEND\n")).unwrap();
}

fn cluster() -> String {
    format!("server: 'https://{}', certificate-authority: {:?}", SERVER.address(), SERVER.ca())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Kubernetes"]
async fn the_store_logs_in_wherever_kubectl_does() {
    let files = SERVER.certificates();
    let folder = files.directory();
    files.openssl("req -newkey rsa:2048 -nodes -keyout old.key -out old.csr -subj /CN=old/O=system:masters");
    files.openssl("x509 -req -in old.csr -CA ca.pem -CAkey ca.key -CAcreateserial -days 2 -out old.pem");
    let read = |file| fs::read_to_string(files.path(file)).unwrap();
    let token = SERVER.token("locks", "fencepost");
    fs::write(files.path("token"), format!("{token}\n")).unwrap();
    write_plugin(&files.path("by-token"), "", &json!({"token": token}));
    let identity = json!({"clientCertificateData": read("old.pem"), "clientKeyData": read("old.key")});
    write_plugin(
        &files.path("by-certificate"),
        r#"case $KUBERNETES_EXEC_INFO in *'"server":"https:'*) ;; *) exit 1; esac"#,
        &identity,
    );
    std::os::unix::fs::symlink("/bin/sh", files.path("shell")).unwrap();
    let plugin = |script| {
        format!("exec: {{{EXEC}, command: ./shell, args: [{:?}], provideClusterInfo: true}}", files.path(script))
    };
    let encoded = BASE64_STANDARD.encode(read("ca.pem"));
    let in_lines = format!("certificate-authority-data: \"{}\\n{}\\n\"", &encoded[..64], &encoded[64..]);
    let account = "system:serviceaccount:locks:fencepost";
    let certificate = "client-certificate: old.pem, client-key: old.key";
    let cases = [
        (cluster(), certificate.to_owned()),
        (cluster(), format!("{certificate}, as: '{account}', as-uid: x, as-groups: [ä], as-user-extra: {{a/b: [c]}}")),
        (cluster(), format!("token: {token}, client-certificate-data: '', client-key-data: '', client-key: ''")),
        (cluster(), format!("token: '', {}", plugin("by-token"))),
        (cluster(), plugin("by-certificate")),
        (cluster(), format!("token: {token}, exec: {{{EXEC}, command: ./missing}}")),
        (format!("server: 'https://{}/', {in_lines}", SERVER.address()), "tokenFile: token".to_owned()),
        (format!("server: '{}', insecure-skip-tls-verify: true", SERVER.address()), certificate.to_owned()),
    ];
    for (cluster, user) in cases {
        let store = open_with(folder, kubeconfig(&cluster, &user)).await.expect(&user);
        passed(&store, &claim("kubeconfigs", TTL)).await;
        if cluster.contains("https:") {
            let mut kubectl = Command::new("kubectl");
            kubectl.env("KUBECONFIG", files.path("config")).env("HOME", folder);
            let output =
                kubectl.args(["get", "--raw", "/apis/coordination.k8s.io/v1/namespaces/locks/leases"]).output();
            assert!(output.as_ref().unwrap().status.success(), "{user}: {output:?}");
        }
    }

    let text = format!("\u{feff}{}", kubeconfig(&cluster(), &format!("{certificate}, as: nobody")));
    let nobody = open_with(folder, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).await.unwrap();
    fails(try_take(&nobody, "kubeconfigs").await, ErrorKind::PermissionDenied, r#"User "nobody" cannot"#);
    let provider =
        |token: &str| kubeconfig(&cluster(), &format!("auth-provider: {{name: oidc, config: {{id-token: {token}}}}}"));
    open_with(folder, provider(&token)).await.unwrap();
    fails(open_with(folder, provider("hunter2")).await, ErrorKind::PermissionDenied, "`auth-provider`");
    let command = format!("cmd-path: echo, cmd-args: '{}', token-key: '{{.a.b}}'", json!({"a": {"b": token}}));
    open_with(folder, kubeconfig(&cluster(), &format!("auth-provider: {{name: gcp, config: {{{command}}}}}")))
        .await
        .unwrap();
    open_with(folder, kubeconfig(&cluster(), &format!("token: \"{token}\\n\""))).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Kubernetes"]
async fn edited_and_generated_kubeconfigs_are_read() {
    let folder = tempfile::tempdir().unwrap();
    let user = format!("token: {}", SERVER.token("locks", "fencepost"));
    let plain = kubeconfig(&cluster(), &user);
    let with_cluster_field = |field| kubeconfig(&format!("{}, {field}", cluster()), &user);
    let many_aliases = format!("contexts: [&first {{name: first}}, {}", "{<<: *first}, ".repeat(200));
    for (case, text) in [
        ("the last of two keys counts", format!("current-context: other\n{plain}")),
        ("many aliases", plain.replace("contexts: [", &many_aliases)),
        ("a hash that looks like a number", with_cluster_field("extensions: [{name: a, extension: {sha: 12e4567}}]")),
        ("a boolean in quotes", with_cluster_field("insecure-skip-tls-verify: 'false'")),
    ] {
        let store = open_with(folder.path(), text).await.expect(case);
        passed(&store, &claim("edited-kubeconfigs", TTL)).await;
    }
}

/// Each is refused before the client connects.
#[tokio::test]
#[ignore = "needs openssl"]
async fn c4_a_wrong_field_is_named_and_no_secret_is_shown() {
    let files = Certificates::make(&[], "client");
    files.openssl(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:secp521r1 -nodes -keyout p.key -out p.pem -subj /CN=p",
    );
    fs::write(files.path("other"), "key = hunter2").unwrap();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let cluster = format!("server: 'https://{}', certificate-authority: ca.pem", listener.local_addr().unwrap());

    for (user, words) in [
        (r#"token: "hunter2\nhunter2""#, "`token` is empty, or has a space"),
        (r#"token: "hunter2\a""#, "`token`"),
        ("tokenFile: other", "write only the token"),
        ("client-certificate: p.pem, client-key: p.key", "P-256, P-384 or Ed25519"),
        ("client-certificate: client.pem, client-key: ca.key", "`client-key` does not belong"),
        ("client-certificate: client.pem", "`client-key` has no PEM key"),
        ("client-certificate: other", "`client-certificate` has no PEM certificate"),
        ("client-certificate-data: hunter2!", "`client-certificate-data` is not Base64"),
        ("client-certificate: /dev/zero", "limit of 1 MiB"),
        (r#"as: "a\nb""#, "`as`"),
        ("auth-provider: {name: azure}", "replace that field"),
        ("exec: {args: [hunter2]}", "no `command`"),
        ("exec: {command: ./missing, args: [hunter2], installHint: ask Ann}", "ask Ann"),
        ("exec: {command: login --token hunter2}", "correct `command`"),
        ("client-certificate: client.pem, client-key: hunter2", "`client-key` cannot be read"),
        ("token: [hunter2]", "malformed in line 7"),
    ] {
        fails(open_with(files.directory(), kubeconfig(&cluster, user)).await, ErrorKind::Misconfigured, words);
    }

    for (text, words) in [
        (kubeconfig("", ""), "`server`"),
        (kubeconfig(&cluster, "").replace("current-context: test", "current-context: other"), "lacks the `cluster`"),
        (String::new(), "no `current-context`"),
    ] {
        fails(open_with(files.directory(), text).await, ErrorKind::Misconfigured, words);
    }
    fails(open("kubernetes://?kubeconfig=/dev/zero").await, ErrorKind::Misconfigured, "limit of 16 MiB");
    listener.set_nonblocking(true).unwrap();
    listener.accept().unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Kubernetes"]
async fn a_holder_keeps_its_token_while_the_plugin_fails() {
    let folder = tempfile::tempdir().unwrap();
    let [plugin, runs] = ["plugin", "runs"].map(|file| folder.path().join(file));
    let status = json!({"token": SERVER.token("locks", "fencepost"), "expirationTimestamp": "2000-01-01T00:00:00Z"});
    write_plugin(&plugin, &format!("echo >> {runs:?}; [ $(wc -l < {runs:?}) = 1 ] || exit 1"), &status);
    let user = format!("exec: {{{EXEC}, command: sh, args: [{plugin:?}]}}");
    let store = open_with(folder.path(), kubeconfig(&cluster(), &user)).await.unwrap();
    fs::remove_file(folder.path().join("config")).unwrap();
    let began = now();
    let holder = take(&store, "refresh", TTL).await;
    let runs = || fs::read(&runs).unwrap().len() as u64;
    while runs() < 3 && now().since(began) < 2 * SOON {
        assert!(is_renewed(&renewed(&store, &holder).await));
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert!(runs() >= 3, "the client does not refresh its token");
    assert!(runs() <= 3 + now().since(began).as_secs(), "the plugin runs for each request");
}
