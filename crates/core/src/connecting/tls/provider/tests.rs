//! Compares the fallback with rustls's own provider for `ring`, which only the tests of this crate enable.

#![allow(clippy::unwrap_used)] // a test that cannot set itself up has failed
#![allow(deprecated)] // the reference, since `ring` has no post-quantum algorithms

use std::{
    io::{Read, Write},
    process::Command,
    sync::Arc,
};

use rustls::{
    ClientConfig, ClientConnection, Connection, Error, RootCertStore, ServerConfig, ServerConnection,
    crypto::{CryptoProvider, ring::default_provider as reference},
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    server::WebPkiClientVerifier,
};

use super::fallback::provider as fallback;

/// Arguments of `openssl` for each kind of key and each format.
const KEYS: [&str; 7] = [
    "genrsa -out key -traditional 2048",
    "genpkey -out key -algorithm RSA",
    "ecparam -out key -genkey -noout -name prime256v1",
    "ecparam -out key -genkey -noout -name secp384r1",
    "genpkey -out key -algorithm EC -pkeyopt ec_paramgen_curve:P-256",
    "genpkey -out key -algorithm EC -pkeyopt ec_paramgen_curve:P-384",
    "genpkey -out key -algorithm ED25519",
];

struct Identity {
    certificate: CertificateDer<'static>,
    key: PrivateKeyDer<'static>,
}

fn self_signed(make_key: &str) -> Identity {
    let folder = tempfile::tempdir().unwrap();
    let certify = "req -x509 -key key -out cert -subj /CN=peer -addext subjectAltName=DNS:peer \
                   -addext basicConstraints=critical,CA:FALSE";
    for arguments in [make_key, certify] {
        let output = Command::new("openssl").args(arguments.split(' ')).current_dir(&folder).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    Identity {
        certificate: CertificateDer::from_pem_file(folder.path().join("cert")).unwrap(),
        key: PrivateKeyDer::from_pem_file(folder.path().join("key")).unwrap(),
    }
}

/// The provider with only the cipher suite at this index. The suites prefer each of the three groups in turn.
fn narrowed(mut provider: CryptoProvider, suite: usize) -> Arc<CryptoProvider> {
    provider.cipher_suites = vec![provider.cipher_suites[suite]];
    provider.kx_groups.rotate_left(suite % 3);
    Arc::new(provider)
}

/// A client and a server that have checked each other's certificate.
fn connect(client: Arc<CryptoProvider>, server: Arc<CryptoProvider>, identity: &Identity) -> [Connection; 2] {
    let mut roots = RootCertStore::empty();
    roots.add(identity.certificate.clone()).unwrap();
    let chain = vec![identity.certificate.clone()];
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone().into(), server.clone()).build().unwrap();
    let server = ServerConfig::builder_with_provider(server).with_safe_default_protocol_versions().unwrap();
    let server = server.with_client_cert_verifier(verifier).with_single_cert(chain.clone(), identity.key.clone_key());
    let client = ClientConfig::builder_with_provider(client).with_safe_default_protocol_versions().unwrap();
    let client = client.with_root_certificates(roots).with_client_auth_cert(chain, identity.key.clone_key());
    let mut client = ClientConnection::new(client.unwrap().into(), "peer".try_into().unwrap()).unwrap().into();
    let mut server = ServerConnection::new(server.unwrap().into()).unwrap().into();
    for _ in 0..3 {
        receive(&mut server, &send(&mut client, b"")).unwrap();
        receive(&mut client, &send(&mut server, b"")).unwrap();
    }
    assert!(!client.is_handshaking() && !server.is_handshaking());
    [client, server]
}

fn send(sender: &mut Connection, plaintext: &[u8]) -> Vec<u8> {
    sender.writer().write_all(plaintext).unwrap();
    let mut records = Vec::new();
    while sender.wants_write() {
        sender.write_tls(&mut records).unwrap();
    }
    records
}

fn receive(receiver: &mut Connection, mut records: &[u8]) -> Result<Vec<u8>, Error> {
    let mut plaintext = Vec::new();
    while !records.is_empty() {
        receiver.read_tls(&mut records).unwrap();
        let mut part = vec![0; receiver.process_new_packets()?.plaintext_bytes_to_read()];
        receiver.reader().read_exact(&mut part).unwrap();
        plaintext.append(&mut part);
    }
    Ok(plaintext)
}

#[test]
fn the_fallback_offers_the_algorithms_of_rustls() {
    let offer = |provider: CryptoProvider| {
        let mut groups: Vec<_> = provider.kx_groups.iter().map(|group| u16::from(group.name())).collect();
        groups.sort(); // versions of rustls prefer different ones
        let signatures = provider.signature_verification_algorithms;
        format!("{:?} {groups:?} {:?} {:?}", provider.cipher_suites, signatures.all, signatures.mapping)
    };
    assert_eq!(offer(fallback()), offer(reference()));
}

#[test]
#[ignore = "needs openssl"]
fn the_fallback_talks_to_rustls_with_each_key_suite_and_group() {
    let text: Vec<u8> = (0..=u8::MAX).cycle().take(40_000).collect(); // three records
    for identity in KEYS.map(self_signed) {
        let key = reference().key_provider.load_private_key(identity.key.clone_key()).unwrap();
        let suites = reference().cipher_suites.into_iter().enumerate();
        for (suite, _) in suites.filter(|(_, suite)| suite.usable_for_signature_algorithm(key.algorithm())) {
            for (client, server) in [(fallback(), reference()), (reference(), fallback())] {
                let [mut client, mut server] = connect(narrowed(client, suite), narrowed(server, suite), &identity);
                assert_eq!(receive(&mut server, &send(&mut client, &text)).unwrap(), text);
                assert_eq!(receive(&mut client, &send(&mut server, &text)).unwrap(), text);
            }
        }
    }
}

#[test]
#[ignore = "needs openssl"]
fn the_fallback_signs_with_each_scheme_of_rsa() {
    let identity = self_signed(KEYS[0]);
    let key = fallback().key_provider.load_private_key(identity.key).unwrap();
    let certificate = webpki::EndEntityCert::try_from(&identity.certificate).unwrap();
    for scheme in super::keys::RSA_SCHEMES {
        let signature = key.choose_scheme(&[*scheme]).unwrap().sign(b"text").unwrap();
        let mapping = reference().signature_verification_algorithms.mapping;
        let (_, algorithms) = mapping.iter().find(|(known, _)| known == scheme).unwrap();
        certificate.verify_signature(algorithms[0], b"text", &signature).unwrap();
    }
}

#[test]
#[ignore = "needs openssl"]
fn the_fallback_rejects_a_changed_short_or_repeated_record() {
    let identity = self_signed(KEYS[6]);
    let damages: [fn(&mut Vec<u8>); 4] = [
        |record| record[5] ^= 1, // the first byte after the header
        |record| record[15] ^= 1,
        |record| *record = [&record[..3], &[0, 1, 0]].concat(),
        |record| record.extend_from_within(..),
    ];
    // The suites that Ed25519 can use have all ciphers in both versions of TLS.
    for suite in 0..6 {
        for damage in damages {
            let [mut client, mut server] =
                connect(narrowed(fallback(), suite), narrowed(reference(), suite), &identity);
            let mut record = send(&mut server, b"some text");
            damage(&mut record);
            assert_eq!(receive(&mut client, &record), Err(Error::DecryptError));
        }
    }
}

#[test]
fn the_fallback_rejects_an_invalid_key_share_and_a_damaged_key() {
    for group in fallback().kx_groups {
        let zeros = vec![0; group.start().unwrap().pub_key().len()];
        assert!(group.start().unwrap().complete(&zeros).is_err());
        assert!(group.start().unwrap().complete(&[]).is_err());
    }
    assert!(fallback().key_provider.load_private_key(PrivateKeyDer::Sec1(vec![0; 100].into())).is_err());
}
