//! Writes the commands to a blocking socket and reads the replies from it, without a client library.

use std::{
    io::{self, BufRead, BufReader, Read, Write},
    net::TcpStream,
    os::unix::net::UnixStream,
};

use fencepost::Error;
use fencepost_redis::internal::RedisConfig;
use redis::cmd;
use tokio::sync::Mutex;

use super::connection::{TTL_MS, VALUE, failed, key, password};
use crate::baseline::Measured;

pub(super) fn measured(config: &RedisConfig, prefix: String, hash: String) -> Result<Measured, Error> {
    let stream = Mutex::new(connect(config).map_err(failed)?);
    let commands = Measured::new("the same on a blocking socket", async move |name, until, samples| {
        let key = key(&prefix, name);
        let set = cmd("SET").arg(&key).arg(VALUE).arg("NX").arg("PX").arg(TTL_MS).get_packed_command();
        let delete = cmd("EVALSHA").arg(&hash).arg(1).arg(&key).arg(VALUE).get_packed_command();
        let mut stream = stream.lock().await;
        let commands = async || {
            ask(&mut stream, &set).map_err(failed)?;
            ask(&mut stream, &delete).map_err(failed)
        };
        samples.fill(until, commands).await
    });
    Ok(commands.time_at_most(1.35).one_at_a_time())
}

fn connect(config: &RedisConfig) -> io::Result<BufReader<Box<dyn Stream>>> {
    let mut stream = BufReader::new(dial(config)?);
    if let Some(password) = password(config) {
        let user = config.user.as_deref().unwrap_or("default");
        ask(&mut stream, &cmd("AUTH").arg(user).arg(password).get_packed_command())?;
    }
    if config.database != 0 {
        ask(&mut stream, &cmd("SELECT").arg(config.database).get_packed_command())?;
    }
    Ok(stream)
}

trait Stream: Read + Write {}

impl<T: Read + Write> Stream for T {}

fn dial(config: &RedisConfig) -> io::Result<Box<dyn Stream>> {
    if config.is_socket() {
        let stream = UnixStream::connect(&config.host)?;
        stream.set_read_timeout(Some(config.timeout))?;
        return Ok(Box::new(stream));
    }
    let stream = TcpStream::connect((config.host.as_str(), config.port))?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(config.timeout))?;
    Ok(Box::new(stream))
}

/// Sends a request and reads the reply, which has one line for all these commands.
fn ask(stream: &mut BufReader<Box<dyn Stream>>, request: &[u8]) -> io::Result<()> {
    stream.get_mut().write_all(request)?;
    let mut answer = String::new();
    stream.read_line(&mut answer)?;
    if answer.starts_with(['+', ':']) { Ok(()) } else { Err(io::Error::other(answer.trim_end().to_owned())) }
}
