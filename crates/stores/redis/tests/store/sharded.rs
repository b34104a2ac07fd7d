//! Two servers behind a proxy that passes for one master, and sends a whole script to the shard of its first key.

use std::{
    assert_matches,
    io::{BufRead, BufReader, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    thread,
};

use fencepost_core::{
    claim::{Claimed, Patience, Release},
    claim_path::ClaimPath,
};
use fencepost_servers::RedisServer;

use super::{
    TTL, claim,
    fences::{fenced_at, granted},
};

#[tokio::test]
#[ignore = "needs Redis"]
async fn o2_a_batch_on_the_wrong_shard_grants_no_lock() {
    let shards = [RedisServer::start(), RedisServer::start()];
    ClaimPath::Fast.force();
    let store = fenced_at(&format!("redis://{}", proxy(shards.each_ref().map(RedisServer::address)))).await;
    let [held, near, busy, far] = ["far/held", "near", "far/held", "far/free"].map(|lock| claim(lock, TTL));
    // Each shard learns the script. After `NOSCRIPT`, the claims would leave the batch.
    granted(&*store, &claim("warm", TTL)).await;
    granted(&*store, &held).await;

    let (_, busy, _) =
        tokio::join!(granted(&*store, &near), store.claim(&busy, Patience::Once), granted(&*store, &far));
    assert_matches!(busy, Ok(Claimed::Busy(_)));
    assert_eq!(shards[1].cli(&["EXISTS", "fencepost:{far/free}"]), "1");

    let released = tokio::try_join!(store.release(&near.holding), store.release(&far.holding)).unwrap();
    assert_eq!(released, (Release::Released, Release::Released));
    assert_eq!(shards[1].cli(&["EXISTS", "fencepost:{far/free}"]), "0");
}

/// The second shard has the locks below `far/`.
fn proxy(shards: [SocketAddr; 2]) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            thread::spawn(move || relay(BufReader::new(client), shards));
        }
    });
    address
}

fn relay(mut client: BufReader<TcpStream>, [near, far]: [SocketAddr; 2]) -> Option<()> {
    let mut shards = [TcpStream::connect(near).ok()?, TcpStream::connect(far).ok()?].map(BufReader::new);
    loop {
        let request = read_value(&mut client)?;
        let text = String::from_utf8_lossy(&request);
        let is_far = text.split_once("fencepost:{").is_some_and(|(_, name)| name.starts_with("far/"));
        let shard = &mut shards[usize::from(is_far)];
        shard.get_mut().write_all(&request).ok()?;
        client.get_mut().write_all(&read_value(shard)?).ok()?;
    }
}

/// The bytes of one request or reply.
fn read_value(stream: &mut impl BufRead) -> Option<Vec<u8>> {
    let mut line = String::new();
    stream.read_line(&mut line).ok()?;
    let (kind, rest) = line.split_at_checked(1)?;
    let mut value = line.as_bytes().to_vec();
    match (kind, rest.trim().parse::<usize>()) {
        ("$", Ok(length)) => {
            value.resize(line.len() + length + 2, 0);
            stream.read_exact(&mut value[line.len()..]).ok()?;
        }
        ("*", Ok(count)) => {
            for _ in 0..count {
                value.extend(read_value(stream)?);
            }
        }
        _ => {}
    }
    Some(value)
}
