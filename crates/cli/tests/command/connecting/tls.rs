//! The modes of TLS on real servers, beside `psql`, `mysql` and `redis-cli`.

use std::{
    env, fs,
    io::{self, Read},
    net::{Shutdown, TcpListener, TcpStream},
    path::Path,
    process::Command,
    sync::mpsc,
    thread,
};

use fencepost_servers::{Certificates, MysqlServer, PostgresServer, RedisServer, free_address};
use serde_json::Value;

use self::{Check::*, Connects::*};
use super::{assert_has_baseline, assert_stderr_has, migrated_postgres, try_lock};
use crate::world::World;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Check {
    Nothing,
    Chain,
    Name,
}

/// Which of Fencepost and the store's own client connect.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Connects {
    Both,
    OnlyFencepost,
    /// Neither connects. The text is a part of Fencepost's message.
    Neither(&'static str),
}

/// The server's certificate, what to check, the files `ca` and `crl`, and the outcome.
const TABLE: [(&str, Check, &str, &str, Connects); 18] = [
    ("server", Name, "ca", "", Both),
    ("server", Name, "stranger", "", Neither("tls_verify=none")),
    ("server", Name, "server", "", OnlyFencepost),
    ("server", Name, "ca", "list", Both),
    ("nameless", Nothing, "", "", Both),
    ("nameless", Chain, "ca", "", Both),
    ("nameless", Chain, "stranger", "", Neither("`ca`")),
    ("nameless", Chain, "server", "", Neither("`ca`")),
    ("nameless", Chain, "ca", "list", Neither("revoked")),
    ("nameless", Name, "ca", "", Neither("tls_verify=ca")),
    ("nameless", Name, "nameless", "", OnlyFencepost),
    ("common", Name, "ca", "", Both),
    ("elsewhere", Name, "ca", "", Neither("tls_verify=ca")),
    ("stranger", Chain, "stranger", "", Both),
    ("expired", Chain, "ca", "", Neither("expired")),
    ("expired", Chain, "expired", "", Neither("expired")),
    ("bare", Nothing, "", "", Both),
    ("bare", Chain, "bare", "", OnlyFencepost),
];

/// The table's certificates, all with the key `server.key`, and a list that revokes `nameless`.
fn certificates() -> Certificates {
    let files = Certificates::make(&["DNS:localhost"], "app");
    let settings = "[ca]\ndefault_ca=ours\n[ours]\ndatabase=index\ncrlnumber=number\nrand_serial=yes\nserial=serial\n\
        new_certs_dir=.\ndefault_md=sha256\ndefault_days=2\ndefault_crl_days=2\nunique_subject=no\npolicy=any\n\
        [any]\ncommonName=supplied\n[leaf]\nbasicConstraints=CA:FALSE\n[other]\nsubjectAltName=DNS:db.example\n";
    for (file, text) in [("settings", settings), ("index", ""), ("number", "01\n")] {
        fs::write(files.path(file), text).unwrap();
    }

    let ca = "ca -batch -notext -config settings -cert ca.pem -keyfile ca.key";
    for (name, options) in [
        ("nameless", "-extensions leaf"),
        ("common", "-extensions leaf -subj /CN=localhost"),
        ("elsewhere", "-extensions other -subj /CN=db.example"),
        ("expired", "-extensions leaf -startdate 20200101000000Z -enddate 20200102000000Z"),
        ("bare", ""), // version 1 of X.509
    ] {
        files.openssl(&format!("{ca} -in server.csr -out {name}.pem {options}"));
    }

    files.openssl("req -x509 -key server.key -out stranger.pem -days 2 -subj /CN=stranger");
    files.openssl(&format!("{ca} -revoke nameless.pem"));
    files.openssl(&format!("{ca} -gencrl -out list.pem"));
    files
}

/// `present` gives the server a certificate. `clients` turns a check and the files for the options in `names` into
/// Fencepost's URL and the command of the store's own client, if that has such a mode.
fn check_table(
    files: &Certificates,
    names: [&str; 2],
    present: impl Fn(&Path),
    clients: impl Fn(Check, Vec<String>) -> (String, Option<Command>),
) {
    for rows in TABLE.chunk_by(|a, b| a.0 == b.0) {
        present(&files.path(&format!("{}.pem", rows[0].0)));
        for row @ &(_, check, ca, crl, connects) in rows {
            let named = names.into_iter().zip([ca, crl]).filter(|(_, file)| !file.is_empty());
            let (url, own) =
                clients(check, named.map(|(name, file)| format!("{name}={}.pem", files.at(file))).collect());
            let finished = try_lock(&url, &[]);
            let (code, reason) = if let Neither(reason) = connects { (78, reason) } else { (0, "") };
            assert!(finished.code == code && finished.stderr.contains(reason), "{row:?}: {}", finished.stderr);
            if let Some(mut own) = own {
                let output = own.env("HOME", files.directory()).output().unwrap();
                assert_eq!(output.status.success(), connects == Both, "{row:?}: {output:?}");
            }
        }
    }
}

fn psql(url: &str) -> Command {
    let mut psql = Command::new(PostgresServer::program("psql"));
    psql.args(["-Xw", "-c", "SELECT 1", url]);
    psql
}

/// A server on which `app` must use TLS, `plain` must not, and the first one's URL.
fn postgres(files: &Certificates, method: &str) -> (PostgresServer, String) {
    let server = migrated_postgres();
    server.sql("postgres", "CREATE ROLE app SUPERUSER LOGIN; CREATE ROLE plain SUPERUSER LOGIN");
    server.demand(&format!("hostssl all app all {method}\nhostnossl all app all reject\nhostssl all plain all reject"));
    server.encrypt(&files.path("nameless.pem"), &files.path("server.key"), &files.path("ca.pem"));
    let url = format!("postgres://app@localhost:{}/postgres", server.address().port());
    (server, url)
}

fn present(server: &PostgresServer, files: &Certificates, certificate: &Path) {
    let before = server.value("postgres", "SELECT pg_conf_load_time()");
    server.encrypt(certificate, &files.path("server.key"), &files.path("ca.pem"));
    server.wait_for(&format!("SELECT pg_conf_load_time() > '{before}'"));
}

#[test]
#[ignore = "needs openssl, PostgreSQL"]
fn the_modes_beside_psql() {
    let files = certificates();
    let (server, url) = postgres(&files, "trust");
    let present = |certificate: &Path| present(&server, &files, certificate);
    check_table(&files, ["sslrootcert", "sslcrl"], present, |check, mut options| {
        options.push(format!("sslmode={}", ["prefer", "verify-ca", "verify-full"][check as usize]));
        let url = format!("{url}?{}", options.join("&"));
        (url.clone(), Some(psql(&url)))
    });
    try_lock(&url.replace("app@", "plain@"), &[]).with_code(0);
    try_lock(&format!("{url}?sslmode=disable"), &[]).with_code(77);
    World::on(url.clone()).finish(&["migrate"]).with_code(0);
    server.sql("postgres", "CREATE TABLE orders (id int PRIMARY KEY)");
    World::on(url).finish(&["fence-table", "--strict", "orders"]).with_code(0);
}

#[test]
#[ignore = "needs openssl, PostgreSQL"]
fn the_default_files_of_libpq_count() {
    let files = certificates();
    let (_server, url) = postgres(&files, "cert");
    let url = format!("{url}?sslmode=verify-ca");
    fs::create_dir(files.path(".postgresql")).unwrap();
    let install = |file, name| fs::copy(files.path(file), files.path(".postgresql").join(name)).unwrap();
    let expect = |code, crl: &str| {
        let variables = [("HOME", &*files.at("")), ("PGSSLCRL", crl)];
        assert_eq!(psql(&url).envs(variables).output().unwrap().status.success(), code == 0);
        try_lock(&url, &variables).with_code(code);
    };

    install("ca.pem", "root.crt");
    expect(77, "");
    install("client.pem", "postgresql.crt");
    install("client.key", "postgresql.key");
    expect(0, "");
    files.openssl("x509 -req -in client.csr -CA ca.pem -CAkey ca.key -out version-1.pem");
    install("version-1.pem", "postgresql.crt");
    expect(0, "");

    let mixed = format!("{url}&cert={}&key={}", files.at("version-1.pem"), files.at("server.key"));
    assert_stderr_has(&try_lock(&mixed, &[]).with_code(64), "the key that belongs to it");
    expect(78, &files.at("list.pem"));
    install("list.pem", "root.crl");
    expect(78, "");
}

#[test]
#[ignore = "needs openssl, PostgreSQL"]
fn a_root_crt_replaces_the_cas_of_the_system() {
    let files = certificates();
    let (server, url) = postgres(&files, "trust");
    present(&server, &files, &files.path("server.pem"));
    let url = format!("{url}?sslmode=verify-full");
    let variables = [("HOME", &*files.at("")), ("SSL_CERT_FILE", &*files.at("ca.pem"))];
    try_lock(&url, &variables).with_code(0);

    fs::create_dir(files.path(".postgresql")).unwrap();
    for (content, code) in [(fs::read(files.path("stranger.pem")).unwrap(), 78), (b"damaged".to_vec(), 64)] {
        fs::write(files.path(".postgresql/root.crt"), content).unwrap();
        assert!(!psql(&url).envs(variables).output().unwrap().status.success());
        let refused = try_lock(&url, &variables).with_code(code);
        assert_stderr_has(&refused, "root.crt");
        assert_stderr_has(&refused, "ca=system");
        try_lock(&format!("{url}&ca=system"), &variables).with_code(0);
    }
}

#[test]
#[ignore = "needs openssl, PostgreSQL"]
fn a_default_key_with_a_passphrase_matters_only_if_the_server_demands_a_certificate() {
    let files = certificates();
    let (server, url) = postgres(&files, "trust");
    fs::create_dir(files.path(".postgresql")).unwrap();
    fs::copy(files.path("client.pem"), files.path(".postgresql/postgresql.crt")).unwrap();
    files.openssl("pkey -in client.key -aes128 -passout pass:secret -out .postgresql/postgresql.key");
    let run = || try_lock(&url, &[("HOME", &files.at(""))]);
    assert_eq!(run().with_code(0).stderr, "");
    server.demand("hostssl all app all cert");
    present(&server, &files, &files.path("server.pem"));
    assert_stderr_has(&run().with_code(77), "passphrase");
}

#[test]
#[ignore = "needs openssl, PostgreSQL"]
fn only_an_explicit_option_takes_a_check_away_and_doctor_reports_it() {
    let files = certificates();
    let (server, url) = postgres(&files, "trust");
    let system = files.at("ca.pem");
    let stranger = files.at("stranger.pem");
    assert_stderr_has(&try_lock(&format!("{url}?sslmode=require"), &[("SSL_CERT_FILE", &stranger)]), "tls_verify=none");
    try_lock(&format!("{url}?sslmode=prefer&ca={stranger}"), &[]).with_code(78);
    try_lock(&format!("{url}?sslmode=verify-ca"), &[("SSL_CERT_FILE", &system)]).with_code(78);
    try_lock(&format!("postgres://plain@{}/postgres?tls_verify=none", server.address()), &[]).with_code(77);

    for (options, severity) in [("tls_verify=none", "risk"), (&format!("tls_verify=ca&ca={system}"), "ok")] {
        let report = World::on(format!("{url}?sslmode=require&{options}")).finish(&["doctor", "--json"]).with_code(0);
        let report: Value = serde_json::from_str(&report.stdout).unwrap();
        let finding = report["findings"].as_array().unwrap().iter().find(|finding| finding["check"] == "tls");
        assert_eq!(finding.unwrap()["severity"], severity);
    }

    // A public CA stays public when the URL names its file.
    present(&server, &files, &files.path("elsewhere.pem"));
    let url = format!("{url}?sslmode=verify-ca&ca={system}");
    assert_stderr_has(&try_lock(&url, &[]).with_code(0), "is not for localhost");
    assert_eq!(try_lock(&format!("{url}&tls_verify=ca"), &[]).with_code(0).stderr, "");
    assert!(World::on(url.clone()).finish(&["doctor"]).stdout.contains("can pose as the server"));
    try_lock(&url, &[("SSL_CERT_FILE", &system)]).with_code(78);
    present(&server, &files, &files.path("server.pem"));
    assert_eq!(try_lock(&url, &[]).with_code(0).stderr, "");
}

#[test]
#[ignore = "needs MySQL, openssl"]
fn the_modes_beside_mysql() {
    let files = certificates();
    let server = MysqlServer::start_oracle(&["performance_schema=ON"]); // for the strict table
    server.sql("CREATE USER app IDENTIFIED BY 'pw' REQUIRE SSL; GRANT ALL ON *.* TO app");
    let url = format!("mysql://app:pw@localhost:{}/test", server.address().port());
    // These use the certificates that the server has made for itself.
    let data = server.sql("SELECT @@datadir").remove(0);
    for options in ["", "ssl-mode=VERIFY_CA&ssl-ca=DATA/ca.pem", "ca=DATA/server-cert.pem", "tls_verify=none"] {
        try_lock(&format!("{url}?{}", options.replace("DATA", &data)), &[]).with_code(0);
    }
    let required = try_lock(&format!("{url}?ssl-mode=REQUIRED"), &[("SSL_CERT_FILE", &files.at("ca.pem"))]);
    assert_stderr_has(&required.with_code(78), "tls_verify=none");
    server.sql("CREATE TABLE orders (id int PRIMARY KEY)");
    World::on(url.clone()).finish(&["fence-table", "--strict", "orders"]).with_code(0);

    let install = |from: &Path, name| fs::copy(from, Path::new(&data).join(name)).unwrap();
    install(&files.path("ca.pem"), "ca.pem");
    install(&files.path("server.key"), "server-key.pem");
    let present = |certificate: &Path| {
        install(certificate, "server-cert.pem");
        // MySQL takes a certificate that it finds invalid only when it starts.
        if server.try_sql("ALTER INSTANCE RELOAD TLS").is_err() {
            server.kill();
            server.launch();
        }
    };
    present(&files.path("elsewhere.pem"));
    files.openssl("x509 -req -in client.csr -CA ca.pem -CAkey ca.key -out version-1.pem");
    server.sql("CREATE USER certified REQUIRE X509; GRANT ALL ON *.* TO certified");
    let options =
        "ssl-mode=VERIFY_CA&ca=DIR/ca.pem&cert=DIR/version-1.pem&key=DIR/client.key".replace("DIR/", &files.at(""));
    let certified = try_lock(&format!("{}?{options}", url.replace("app:pw", "certified")), &[]);
    assert_stderr_has(&certified.with_code(0), "is not for localhost");
    check_table(&files, ["ssl-ca", "ssl-crl"], present, |check, mut options| {
        options.push(format!("ssl-mode={}", ["PREFERRED", "VERIFY_CA", "VERIFY_IDENTITY"][check as usize]));
        let mut mysql =
            Command::new(env::var_os("ORACLE_MYSQL").expect("ORACLE_MYSQL names MySQL's client, as in ./check"));
        mysql.args(["--no-defaults", "--protocol=tcp", "-hlocalhost", "-uapp", "-ppw", "-eSELECT 1"]);
        mysql.arg(format!("-P{}", server.address().port())).args(options.iter().map(|option| format!("--{option}")));
        (format!("{url}?{}", options.join("&")), Some(mysql))
    });

    // Without TLS, a first login must encrypt the password with the server's key, and break off no handshake.
    server.sql("SET GLOBAL tls_version = '', ssl_cert = 'none'; ALTER INSTANCE RELOAD TLS NO ROLLBACK ON ERROR");
    server.sql("ALTER USER app IDENTIFIED BY 'pw' REQUIRE NONE; FLUSH PRIVILEGES");
    let aborted = || server.sql("SHOW GLOBAL STATUS LIKE 'Aborted_connects'");
    let before = aborted();
    try_lock(&url, &[]).with_code(0);
    assert_eq!(aborted(), before);
    assert_stderr_has(&try_lock(&format!("{url}?tls_verify=none"), &[]).with_code(78), "does not support TLS");
}

#[test]
#[ignore = "needs openssl, Redis"]
fn the_modes_beside_redis_cli() {
    let files = certificates();
    let server = RedisServer::start_with(&["--tls-key-file", &files.at("server.key"), "--tls-auth-clients", "no"]);
    let present =
        |certificate: &Path| drop(server.command(&["CONFIG", "SET", "tls-cert-file", certificate.to_str().unwrap()]));
    present(&files.path("server.pem"));
    let port = free_address().port().to_string();
    server.command(&["CONFIG", "SET", "tls-port", &port]);

    check_table(&files, ["ssl_ca_certs", "crl"], present, |check, options| {
        let mode = ["ssl_cert_reqs=none", "tls_verify=ca", "ssl_cert_reqs=required"][check as usize];
        let mut cli = Command::new("redis-cli");
        cli.args(["-h", "127.0.0.1", "-p", &port, "--tls"]);
        match options.first() {
            Some(ca) => cli.args(["--cacert", ca.trim_start_matches("ssl_ca_certs="), "PING"]),
            None => cli.args(["--insecure", "PING"]),
        };
        // redis-cli checks no name, and reads no revocation list.
        let comparable = check != Name && options.len() < 2;
        (format!("rediss://localhost:{port}?{mode}&{}", options.join("&")), comparable.then_some(cli))
    });
}

#[test]
#[ignore = "needs MySQL"]
fn a_broken_connection_to_mysql_leads_to_no_plain_login() {
    /// The header of the packet that asks for TLS.
    const SSL_REQUEST: [u8; 4] = [32, 0, 0, 1];
    let server = MysqlServer::start_oracle(&[]);
    let address = server.address();
    let relay = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("mysql://root@{}/test", relay.local_addr().unwrap());
    let (report, headers) = mpsc::channel();

    thread::spawn(move || {
        for mut client in relay.incoming().flatten() {
            let mut to_client = client.try_clone().unwrap();
            thread::spawn(move || io::copy(&mut TcpStream::connect(address)?, &mut to_client));
            let mut header = [0; 4];
            client.read_exact(&mut header).unwrap();
            report.send(header).unwrap();
            client.shutdown(Shutdown::Both).unwrap();
        }
    });

    try_lock(&url, &[]).with_code(69);
    let mut headers: Vec<_> = headers.try_iter().collect();
    headers.dedup();
    assert_eq!(headers, [SSL_REQUEST]);
}

#[test]
#[ignore = "needs MySQL"]
fn prefer_warns_if_mysql_shares_no_cipher() {
    // The server's own certificate has an RSA key.
    let server = MysqlServer::start_oracle(&["tls_version=TLSv1.2", "ssl_cipher=ECDHE-ECDSA-AES128-GCM-SHA256"]);
    assert_stderr_has(&try_lock(&server.url(), &[]).with_code(0), "not encrypted");
}

#[test]
#[ignore = "needs PostgreSQL, openssl"]
fn prefer_warns_if_postgres_shares_no_cipher() {
    let files = Certificates::make(&[], "app");
    let server = migrated_postgres();
    server.sql("postgres", "ALTER SYSTEM SET ssl_max_protocol_version = 'TLSv1.2'");
    server.sql("postgres", "ALTER SYSTEM SET ssl_ciphers = 'AES128-SHA:ECDHE-ECDSA-AES128-SHA'");
    present(&server, &files, &files.path("server.pem"));
    assert_stderr_has(&try_lock(&server.url("postgres"), &[]).with_code(0), "not encrypted");
}

#[test]
#[ignore = "needs PostgreSQL, openssl"]
fn the_baseline_of_postgres_uses_tls_as_the_store_does() {
    let files = certificates();
    let (server, url) = postgres(&files, "trust");
    present(&server, &files, &files.path("server.pem"));
    assert_has_baseline(&url);
    assert_has_baseline(&url.replace("app@", "plain@"));
    assert_has_baseline(&format!("{url}?ca={}&crl={}", files.at("ca.pem"), files.at("list.pem")));
}

#[test]
#[ignore = "needs MySQL"]
fn the_baseline_of_mysql_uses_tls_as_the_store_does() {
    let server = MysqlServer::start_oracle(&[]);
    server.sql("CREATE USER app REQUIRE SSL; GRANT ALL ON *.* TO app");
    for options in ["", "?tls_verify=none"] {
        assert_has_baseline(&(server.url().replace("root@", "app@") + options));
    }
}
