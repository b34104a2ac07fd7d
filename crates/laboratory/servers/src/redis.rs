use std::{
    io::{BufRead, BufReader, Write},
    net::{SocketAddr, TcpStream},
    path::Path,
    process::Command,
    sync::Arc,
    time::Duration,
};

use tempfile::TempDir;

use crate::{
    in_memory,
    lan::Place,
    port::free_address,
    process::{Process, controls, started},
    restore, snapshot,
    wall_clock::WallClock,
};

/// Where a server keeps its append-only file, below its directory.
const DATA: &str = "appendonlydir";

/// A `redis-server`. It writes each change to its file before it replies, so a kill loses nothing.
#[derive(Debug)]
pub struct RedisServer {
    address: SocketAddr,
    arguments: Vec<String>,
    /// The administrator's password.
    password: Option<String>,
    process: Process,
    directory: TempDir,
}

/// A reply of the server, as far as an administrator's commands need it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A null reply.
    Nil,
    /// A number.
    Number(i64),
    /// A line or a string.
    Text(String),
    /// A list.
    List(Vec<Reply>),
    /// An error reply, with its message.
    Refused(String),
}

impl Reply {
    fn lines(self) -> String {
        match self {
            Self::Nil => String::new(),
            Self::Number(number) => number.to_string(),
            Self::Text(text) | Self::Refused(text) => text,
            Self::List(replies) => replies.into_iter().map(Self::lines).collect::<Vec<_>>().join("\n"),
        }
    }
}

impl RedisServer {
    /// Starts a server.
    pub fn start() -> Self {
        Self::start_with(&[])
    }

    /// Starts a server with additional command-line settings.
    pub fn start_with(settings: &[&str]) -> Self {
        started("redis-server", || Self::start_at(free_address(), settings))
    }

    /// Starts Kvrocks, which speaks the protocol of Redis. Only commands work on it, and no restart or snapshot.
    pub fn start_kvrocks() -> Self {
        started("kvrocks", || {
            let address = free_address();
            let directory = in_memory("kvrocks-");
            let mut kvrocks = Command::new("kvrocks");
            kvrocks.args(["--bind", "127.0.0.1", "--port", &address.port().to_string(), "--workers", "1"]);
            kvrocks.arg("--dir").arg(directory.path());
            let process = Process::default();
            process.start(&mut kvrocks, directory.path(), "kvrocks");
            let server = Self { address, arguments: Vec::new(), directory, password: None, process };
            server.process.comes_up(|pid| server.is_up_as(pid)).then_some(server)
        })
    }

    /// Starts a server on its own wall clock.
    pub fn start_on(clock: &Arc<WallClock>) -> Self {
        started("redis-server", || Self::start_as(Process::on(clock), free_address(), &[]))
    }

    /// Starts a server on a host of a network that can be cut.
    pub fn start_in(place: &Place) -> Self {
        // Only the test and the hosts of this private network can reach the server, and it must serve all of them.
        let open = ["--protected-mode", "no"];
        started("redis-server", || Self::start_as(Process::at(place), place.free_address(), &open))
    }

    /// Starts a server at this address. Returns `None` if it does not answer there.
    pub(crate) fn start_at(address: SocketAddr, settings: &[&str]) -> Option<Self> {
        Self::start_as(Process::default(), address, settings)
    }

    fn start_as(process: Process, address: SocketAddr, settings: &[&str]) -> Option<Self> {
        let directory = in_memory("redis-");
        let port = address.port().to_string();
        let path = directory.path().to_string_lossy().into_owned();
        let ip = address.ip().to_string();
        let fixed = ["--port", &port, "--bind", &ip, "--dir", &path, "--save", "", "--appendonly", "yes"];
        // A killed process loses nothing that was written.
        let fixed = fixed.into_iter().chain(["--appendfsync", "no", "--daemonize", "no"]);
        let arguments = fixed.chain(settings.iter().copied()).map(str::to_owned).collect();
        let server = Self { address, arguments, directory, password: None, process };
        server.try_launch().then_some(server)
    }

    /// Starts a Sentinel with the lines of its configuration; `None` when it does not answer.
    pub(crate) fn start_sentinel(address: SocketAddr, lines: &str, password: Option<&str>) -> Option<Self> {
        let directory = in_memory("redis-");
        let file = directory.path().join("sentinel.conf");
        let head = format!("port {}\nbind 127.0.0.1\ndir {}\n", address.port(), directory.path().display());
        std::fs::write(&file, head + lines).expect("the configuration is written");
        let arguments = vec![file.to_string_lossy().into_owned(), "--sentinel".to_owned()];
        let password = password.map(str::to_owned);
        let server = Self { address, arguments, directory, password, process: Process::default() };
        server.try_launch().then_some(server)
    }

    controls!();

    /// Its URL for clients.
    pub fn url(&self) -> String {
        format!("redis://{}", self.address)
    }

    /// Starts it again on the same address with the data it had.
    pub fn launch(&self) {
        assert!(self.try_launch(), "redis-server does not answer");
    }

    /// Kills it, and starts it again under another program, such as valgrind. `wrapper` is that program with its
    /// options.
    pub fn restart_under(&mut self, wrapper: &[&str]) {
        self.process.wrap(wrapper);
        self.launch();
    }

    /// Removes the data of a killed server.
    pub fn forget(&self) {
        let _ = std::fs::remove_dir_all(self.directory.path().join(DATA));
    }

    /// Copies its data.
    pub fn snapshot(&self) -> std::io::Result<TempDir> {
        snapshot(&self.directory.path().join(DATA))
    }

    /// Replaces the data of a killed server with a copy.
    pub fn restore(&self, copy: &Path) -> std::io::Result<()> {
        restore(copy, &self.directory.path().join(DATA))
    }

    /// Sends one command on a connection of its own.
    pub fn command(&self, words: &[&str]) -> Reply {
        self.try_command(words).expect("redis-server answers")
    }

    fn try_launch(&self) -> bool {
        let mut command = self.process.command("redis-server", Command::new);
        self.process.start(command.args(&self.arguments), self.directory.path(), "redis-server");
        self.process.comes_up(|pid| self.is_up_as(pid))
    }

    /// Whether it answers, has read its data, and is the process that was started: another test's server may have
    /// taken the port just before.
    fn is_up_as(&self, pid: u32) -> bool {
        match self.try_command(&["INFO"]) {
            Ok(Reply::Text(info)) => {
                let says = |what: &str| info.lines().any(|line| line.trim() == what);
                says(&format!("process_id:{pid}")) && !says("loading:1")
            }
            Ok(Reply::Refused(why)) => !why.contains("LOADING"),
            _ => false,
        }
    }

    /// Sends one command, and returns the reply as lines of text.
    pub fn cli(&self, words: &[&str]) -> String {
        self.command(words).lines()
    }

    /// How often the server has run a command.
    pub fn calls(&self, command: &str) -> u32 {
        // A sentinel closes all connections of a server that it promotes.
        let words = ["INFO", "commandstats"];
        let stats = self.try_command(&words).unwrap_or_else(|_| self.command(&words));
        let Reply::Text(stats) = stats else { panic!("the server tells no counts") };
        let rest = stats.split_once(&format!("cmdstat_{command}:calls="));
        rest.and_then(|(_, rest)| rest.split_once(',')).map_or(0, |(calls, _)| calls.parse().expect("a count"))
    }

    /// As [`command`](RedisServer::command), for a server that may be down.
    pub fn try_command(&self, words: &[&str]) -> std::io::Result<Reply> {
        Ok(self.try_commands(&[words])?.remove(0))
    }

    /// Returns the reply to a command if it is text, and otherwise an empty string.
    pub(crate) fn text_reply(&self, words: &[&str]) -> String {
        match self.try_command(words) {
            Ok(Reply::Text(text)) => text,
            _ => String::new(),
        }
    }

    /// The time by its wall clock, in seconds; `None` when it does not answer.
    pub fn seconds(&self) -> Option<i64> {
        let Ok(Reply::List(parts)) = self.try_command(&["TIME"]) else { return None };
        match parts.first()? {
            Reply::Text(seconds) => seconds.parse().ok(),
            _ => None,
        }
    }

    /// Sends commands one after another on one connection, and returns their replies.
    pub fn try_commands(&self, commands: &[&[&str]]) -> std::io::Result<Vec<Reply>> {
        let mut stream = TcpStream::connect(self.address)?;
        stream.set_read_timeout(Some(Duration::from_secs(5)))?;
        let mut replies = BufReader::new(stream.try_clone()?);
        let mut exchange = |words: &[&str]| {
            let mut request = format!("*{}\r\n", words.len());
            words.iter().for_each(|word| request.push_str(&format!("${}\r\n{word}\r\n", word.len())));
            stream.write_all(request.as_bytes())?;
            read_reply(&mut replies)
        };
        if let Some(password) = &self.password {
            exchange(&["AUTH", password])?;
        }
        commands.iter().map(|words| exchange(words)).collect()
    }
}

fn read_reply(stream: &mut impl BufRead) -> std::io::Result<Reply> {
    let mut line = String::new();
    stream.read_line(&mut line)?;
    let line = line.trim_end();
    let (sort, rest) = line.split_at_checked(1).ok_or(std::io::ErrorKind::UnexpectedEof)?;
    let number = || rest.parse::<i64>().map_err(std::io::Error::other);

    Ok(match sort {
        "+" => Reply::Text(rest.to_owned()),
        "-" => Reply::Refused(rest.to_owned()),
        ":" => Reply::Number(number()?),
        "$" | "*" if number()? < 0 => Reply::Nil,
        "$" => {
            let mut bytes = vec![0; usize::try_from(number()?).map_err(std::io::Error::other)? + 2];
            stream.read_exact(&mut bytes)?;
            bytes.truncate(bytes.len() - 2);
            Reply::Text(String::from_utf8_lossy(&bytes).into_owned())
        }
        "*" => Reply::List((0..number()?).map(|_| read_reply(stream)).collect::<Result<_, _>>()?),
        _ => return Err(std::io::ErrorKind::InvalidData.into()),
    })
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    /// The caller then tries the next port.
    #[test]
    #[ignore = "needs Redis"]
    fn a_port_that_is_taken_is_noticed() {
        let taken = TcpListener::bind(("127.0.0.1", 0)).expect("a port");
        let address = taken.local_addr().expect("an address");
        assert!(RedisServer::start_at(address, &[]).is_none());
    }
}
