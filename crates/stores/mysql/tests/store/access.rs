//! TLS, logins and permissions.

use std::assert_matches;

use fencepost_core::{
    cells::{Change, Changed, Expected},
    error::ErrorKind,
};
use fencepost_servers::{Certificates, MysqlServer, manual};

use super::{SOON, TTL, answers_again, claim, client, granted, name, open, queue, release, within};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs openssl, MariaDB"]
async fn tls_checks_the_server() {
    let files = Certificates::make(&[], "root");
    files.give_to_all();
    let options = [("ssl-ca", "ca.pem"), ("ssl-cert", "server.pem"), ("ssl-key", "server.key")];
    let settings: Vec<String> = options.iter().map(|(option, file)| format!("{option}={}", files.at(file))).collect();
    let server = MysqlServer::start_with(&settings.iter().map(String::as_str).collect::<Vec<_>>());
    server.sql("SET GLOBAL require_secure_transport = ON");
    let plain = open(&format!("{}?sslmode=disable", server.url())).await.unwrap_err();
    assert!(plain.to_string().contains("sslmode=verify-full"), "{plain}");
    let url = format!("{}?ca={}", server.url(), files.at("ca.pem"));
    let store = open(&url).await.unwrap();
    granted(&store, &claim("x", TTL)).await;
    let other = Certificates::make(&[], "root");
    let error = open(&url.replace(&files.at("ca.pem"), &other.at("ca.pem"))).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Misconfigured, "{error}");

    // A new connection has the new certificates.
    server.kill();
    files.replace_by(&other);
    files.give_to_all();
    server.launch();
    answers_again(&store).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn the_documented_permissions_are_enough() {
    let server = MysqlServer::start();
    let created = client(&server).await;
    granted(&created, &claim("x", TTL)).await;
    let grants = manual::example("stores/mysql.md", "GRANT ").replace(" shop.", " test.");
    server.sql(&format!("CREATE USER app; {grants}"));
    let app = open(&server.url().replace("root@", "app@")).await.unwrap();
    let holder = claim("y", TTL);
    let waiter = claim("y", TTL);
    granted(&app, &holder).await;
    let turn = queue(&app, &waiter).await;
    _ = release(&app, &holder).await;
    within(SOON, "the turn comes", turn).await.unwrap().unwrap();
    let change = Change::write(name("cell"), Expected::Absent, *b"x").unwrap();
    assert_matches!(app.cells().unwrap().change(&change).await.unwrap(), Changed::Done(_));

    // `once` must learn of each missing right before its work.
    for right in ["INSERT", "UPDATE"] {
        assert_eq!(app.cells().unwrap().read_to_change(&name("new")).await.unwrap(), None);
        server.sql(&format!("REVOKE {right} ON test.fencepost_cells FROM app"));
        assert_eq!(
            app.cells().unwrap().read_to_change(&name("new")).await.unwrap_err().kind(),
            ErrorKind::PermissionDenied,
            "{right}"
        );
        server.sql(&format!("GRANT {right} ON test.fencepost_cells TO app"));
    }
    for change in ["PASSWORD EXPIRE", "ACCOUNT LOCK"] {
        server.sql(&format!("ALTER USER app {change}"));
        let error = open(&server.url().replace("root@", "app@")).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error}");
    }
}

/// Debian's server without its extras lacks these plugins. So a script plays the first steps of the login.
#[tokio::test(flavor = "multi_thread")]
async fn c4_a_login_that_the_client_lacks_is_refused_with_advice() {
    use std::io::{Read, Write};

    let greeting = b"\x0a11.8.0-MariaDB\0\x01\0\0\x0012345678\0\x08\x82\x2d\x02\0\x08\0\x15\0\0\0\0\0\0\0\0\0\0\
        123456789012\0mysql_native_password\0";
    for plugin in ["client_ed25519", "parsec", "mysql_clear_password", "dialog"] {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("mysql://app:hunter2@{}/test", listener.local_addr().unwrap());
        let switch = [b"\xfe", plugin.as_bytes(), b"\0", &[7; 32]].concat();
        std::thread::spawn(move || {
            let (mut client, _) = listener.accept()?;
            for (number, packet) in [(0, &greeting[..]), (2, &switch), (4, b"\x01P\0the salt of parsec")] {
                client.write_all(&[&[packet.len() as u8, 0, 0, number], packet].concat())?;
                _ = client.read(&mut [0; 1024])?;
            }
            std::io::Result::Ok(())
        });
        let error = open(&url).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Misconfigured, "{plugin}: {error}");
        let advice = if plugin == "mysql_clear_password" { "sslmode=verify-full" } else { "caching_sha2_password" };
        assert!(error.to_string().contains(advice), "{plugin}: {error}");
    }
}
