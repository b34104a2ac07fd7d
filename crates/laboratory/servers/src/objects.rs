//! Servers of object storage: MinIO and SeaweedFS stand in for S3, and Azurite for Azure Blob Storage.
//!
//! By default, they contact their makers, for updates or telemetry. That is turned off here. Each URL has keys and an
//! endpoint, so no client falls back on a cloud.

use std::{
    env, fs,
    net::{SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use rustix::process::Signal;
use tempfile::TempDir;

use crate::{
    description::{Description, LONG_AGO, StoreServer},
    happens_within, in_memory, installed, log, port,
    process::{Process, started},
};

const USER: &str = "tests";
const KEY: &str = "a2V5LWZvci10ZXN0cyEh";
/// The name and the value of the key with which MinIO encrypts on request.
const KMS_KEY: &str = "tests:YS1rZXktb2YtdGhpcnR5LXR3by1ieXRlcy1sb25nISE=";
const NO_MINIO: &str = "the program minio is missing: install minio-server from conda-forge";
const NO_SEAWEED: &str = "the program weed is missing: install seaweedfs from conda-forge";
const NO_AZURITE: &str = "the program azurite-blob is missing: install azurite from npm";

/// A server with the empty bucket `bucket`.
#[derive(Debug)]
pub struct ObjectServer {
    kind: Kind,
    program: PathBuf,
    address: SocketAddr,
    process: Process,
    directory: TempDir,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Minio,
    Seaweed,
    Azurite,
}

impl ObjectServer {
    /// S3, on MinIO.
    pub const S3: &'static Description = &Description {
        name: "s3",
        title: "S3",
        feature: "s3",
        missing: || installed("minio").is_none().then_some(NO_MINIO),
        start: || Box::new(Self::minio()),
        start_on: None,
        has_backups: false,
        expiry_lag: Duration::from_secs(3),
        crowd: 10,
    };

    /// Azure Blob Storage, on Azurite.
    pub const AZURE: &'static Description = &Description {
        name: "az",
        title: "Azure",
        missing: || installed("azurite-blob").is_none().then_some(NO_AZURITE),
        start: || Box::new(Self::azurite()),
        crowd: 3, // Azurite has one thread
        ..*Self::S3
    };

    /// A SAS token with all permissions on Azurite, signed with its key.
    pub const SAS_TOKEN: &'static str =
        "sv=2019-12-12&ss=b&srt=sco&se=2999-01-01&sp=rwdlc&sig=rytecAXUWIafp4j%2FWPHz5%2FO7kXJV0oPDIq7x8X7%2B8t8%3D";

    /// A SAS token that can only read and list.
    pub const READ_ONLY_SAS_TOKEN: &'static str =
        "sv=2019-12-12&ss=b&srt=sco&se=2999-01-01&sp=rl&sig=aCHaKq%2BGfU1dl%2FGheD5eCLvcBwq9cJ7ztPNF1JTVSyU%3D";

    /// Starts MinIO.
    pub fn minio() -> Self {
        Self::start(Kind::Minio, installed("minio").expect(NO_MINIO))
    }

    /// Starts the MinIO of February 2024, which ignores `If-None-Match`. The variable `OLD_MINIO` names it.
    pub fn old_minio() -> Self {
        Self::start(Kind::Minio, env::var_os("OLD_MINIO").expect("OLD_MINIO must name MinIO 2024-02-06").into())
    }

    /// Starts SeaweedFS. Unlike MinIO, it honours the condition of a delete, but it is slow under contention.
    pub fn seaweed() -> Self {
        let server = Self::start(Kind::Seaweed, installed("weed").expect(NO_SEAWEED));
        let has_volume = || server.request("PUT", "bucket/ready", &["--data", "yes"]).is_ok();
        assert!(happens_within(Duration::from_secs(120), has_volume), "SeaweedFS stores nothing: {}", server.log());
        server
    }

    /// Starts Azurite.
    pub fn azurite() -> Self {
        Self::start(Kind::Azurite, installed("azurite-blob").expect(NO_AZURITE))
    }

    /// The value of the URL option `credentials`.
    pub fn credentials(&self) -> String {
        match self.kind {
            Kind::Minio | Kind::Seaweed => format!("{USER}:{KEY}"),
            Kind::Azurite => KEY.to_owned(),
        }
    }

    /// The URL for a client that connects to `address`, with these options for its login.
    pub fn url_with(&self, address: SocketAddr, login: &str) -> String {
        let start = match self.kind {
            Kind::Minio | Kind::Seaweed => "s3://bucket/app?region=us-east-1".to_owned(),
            Kind::Azurite => format!("az://bucket/app?account={USER}"),
        };
        format!("{start}&endpoint={}&poll_interval=100ms&clock_skew=1ms&{login}", self.endpoint(address))
    }

    /// Sends a request as the administrator, with more arguments for `curl`. Returns the body of the reply.
    pub fn request(&self, method: &str, path: &str, arguments: &[&str]) -> Result<String, String> {
        let mut curl = Command::new("curl");
        curl.args(["-q", "-sS", "--fail-with-body", "--noproxy", "*", "--max-time", "20", "-X", method]);
        let url = format!("{}/{path}", self.endpoint(self.address));
        match self.kind {
            Kind::Minio | Kind::Seaweed => curl
                .args([&url, "--aws-sigv4", "aws:amz:us-east-1:s3", "--user", &self.credentials()])
                .args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]),
            Kind::Azurite => curl
                .arg(format!("{url}{}{}", if path.contains('?') { '&' } else { '?' }, Self::SAS_TOKEN))
                .args(["-H", "x-ms-blob-type: BlockBlob", "-H", "content-type: text/plain"]),
        };
        let output = curl.args(arguments).output().expect("the package curl must be installed");
        let text = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    fn start(kind: Kind, program: PathBuf) -> Self {
        started(&program.to_string_lossy(), || {
            let server = Self {
                kind,
                program: program.clone(),
                address: port::free_address(),
                process: Process::default(),
                directory: in_memory("objects-"),
            };
            fs::create_dir(server.directory.path().join("data")).expect("a temporary directory");
            fs::write(server.credentials_file(), server.credentials()).expect("a temporary directory");
            server.try_launch("PUT").then_some(server)
        })
    }

    /// The server is up once it accepts this method for the bucket.
    fn try_launch(&self, method: &str) -> bool {
        let mut command = Command::new(&self.program);
        command.env_clear().env("PATH", env::var_os("PATH").unwrap_or_default());
        command.current_dir(self.directory.path()).env("HOME", self.directory.path());

        let (package, bucket) = match self.kind {
            Kind::Minio => {
                command.envs([("MINIO_UPDATE", "off"), ("MINIO_CALLHOME_ENABLE", "off"), ("MINIO_BROWSER", "off")]);
                command.envs([
                    ("MINIO_ROOT_USER", USER),
                    ("MINIO_ROOT_PASSWORD", KEY),
                    ("MINIO_KMS_SECRET_KEY", KMS_KEY),
                ]);
                command.args(["server", "data", "--quiet", "--address", &self.address.to_string()]);
                ("minio-server", "bucket")
            }
            Kind::Seaweed => {
                command.envs([("AWS_ACCESS_KEY_ID", USER), ("AWS_SECRET_ACCESS_KEY", KEY)]);
                command.args(["server", "-dir=data", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false"]);
                command.args(["-master.peers=none", "-master.volumeSizeLimitMB=16", "-volume.max=40"]);
                command.args(["-s3", "-s3.port.iceberg=0", "-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock"]);
                let free = || port::free_address().port();
                let ports = [("master", free()), ("volume", free()), ("filer", free()), ("s3", self.address.port())];
                for (part, port) in ports {
                    command.args([format!("-{part}.port={port}"), format!("-{part}.port.grpc={}", free())]);
                }
                ("seaweedfs", "bucket")
            }
            Kind::Azurite => {
                command.env("AZURITE_ACCOUNTS", format!("{USER}:{KEY}"));
                command.args(["--disableTelemetry", "--skipApiVersionCheck", "--silent", "--location", "data"]);
                command.args(["--blobHost", &self.address.ip().to_string()]);
                command.args(["--blobPort", &self.address.port().to_string()]);
                ("azurite", "bucket?restype=container")
            }
        };

        self.process.start(&mut command, self.directory.path(), package);
        // On a busy machine, Node takes long to load Azurite.
        happens_within(Duration::from_secs(120), || self.has_ended() || TcpStream::connect(self.address).is_ok());
        self.process.comes_up(|_| self.request(method, bucket, &[]).is_ok())
    }

    fn has_ended(&self) -> bool {
        self.pid().is_none_or(|pid| fs::read_link(format!("/proc/{pid}/exe")).is_err())
    }

    fn endpoint(&self, address: SocketAddr) -> String {
        match self.kind {
            Kind::Minio | Kind::Seaweed => format!("http://{address}"),
            Kind::Azurite => format!("http://{address}/{USER}"),
        }
    }

    fn credentials_file(&self) -> PathBuf {
        self.directory.path().join("credentials")
    }
}

impl StoreServer for ObjectServer {
    fn address(&self) -> SocketAddr {
        self.address
    }

    fn url_at(&self, address: SocketAddr) -> String {
        self.url_with(address, &format!("credentials_file={}", self.credentials_file().display()))
    }

    fn url_with_plugin(&self, address: SocketAddr, folder: &Path) -> Option<String> {
        (self.kind != Kind::Azurite).then(|| {
            let [issued, profiles] = ["issued", "profiles"].map(|file| folder.join(file));
            let keys = format!(r#""AccessKeyId": "{USER}", "SecretAccessKey": "{KEY}", "Expiration": "{LONG_AGO}""#);
            fs::write(&issued, format!(r#"{{"Version": 1, {keys}}}"#)).expect("a temporary directory");
            fs::write(&profiles, format!("[tests]\ncredential_process = cat {issued:?}"))
                .expect("a temporary directory");
            self.url_with(address, &format!("profile=tests&credentials_file={}", profiles.display()))
        })
    }

    fn forbidden_url(&self) -> String {
        let login = match self.kind {
            Kind::Minio | Kind::Seaweed => format!("credentials={USER}:wrong-password"),
            Kind::Azurite => "credentials=sv=2019-12-12%26sig=wrong-password".to_owned(),
        };
        self.url_with(self.address, &login)
    }

    fn pid(&self) -> Option<u32> {
        self.process.id()
    }

    /// Azurite gets to save its data first. Unlike the service, it acknowledges writes that are only in memory.
    fn kill(&self) {
        if self.kind == Kind::Azurite && !self.has_ended() {
            self.process.signal(Signal::TERM);
            self.process.signal(Signal::CONT);
            assert!(
                happens_within(Duration::from_secs(30), || self.has_ended()),
                "Azurite does not end: {}",
                self.log()
            );
        }
        self.process.kill();
    }

    fn launch(&self) {
        assert!(self.try_launch("GET"), "the server does not answer: {}", self.log());
    }

    fn log(&self) -> String {
        log::read(self.directory.path())
    }
}
