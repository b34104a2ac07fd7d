//! Each short cut must reply, notify and store as the general text does.

use std::{
    io::{Read, Write},
    net::TcpStream,
};

use fencepost_servers::{RedisServer, Reply};

use super::*;

const KEYS: [&str; 4] = ["{x}", "{x}:queue", "{x}:waiters", "{x}:fence"];

/// Makes the key of the lock foreign, after `hold`.
const FOREIGN: [&str; 7] = [
    "damage(1)",
    "damage(20)",
    "damage(50)",
    "damage(60)",
    "damage(82)",
    "call('SET', LOCK, '1q')",
    "call('DEL', LOCK) call('RPUSH', LOCK, 'other')",
];

#[test]
fn o2_only_the_tag_of_the_request_makes_a_reply_count() {
    let tag = |tag: u64| Value::BulkString(tag.to_be_bytes().into());
    assert_eq!(untag(tag(7), 7), Some(Value::Int(1)));
    assert_eq!(untag(Value::Array(vec![tag(7), Value::Int(0)]), 7), Some(Value::Int(0)));
    for stray in [tag(8), Value::Int(1), Value::Okay, Value::Nil, Value::Array(vec![tag(8), Value::Int(1)])] {
        assert_eq!(untag(stray, 7), None);
    }
}

#[test]
#[ignore = "needs Redis"]
fn w3_the_short_cut_joins_a_queue_as_the_general_text_does() {
    let short = [
        "",
        "wait('c', {channel = 'other'})",
        "hold('a', 500, 0) call('PEXPIRE', LOCK, 3000) call('PEXPIRE', QUEUE, 3000) call('PEXPIRE', WAITERS, 3000)",
        "hold('a', 500, 0) call('PERSIST', LOCK) call('PERSIST', QUEUE) call('PERSIST', WAITERS)",
        "call('SET', QUEUE, 'other') call('DEL', WAITERS)", // it fails before it writes
    ];

    let general = [
        "wait('e', {}) wait('c', {})",
        "hold('e', 1000, 0)",
        "hold('0', 1000, 0)",
        "hold('a', 0, 0)",
        "call('DEL', LOCK)",
        "call('DEL', QUEUE)",
        "call('DEL', WAITERS)",
    ];
    let owner = "e".repeat(40);
    let arguments = [&owner, "30000", "queue", "s", "heard", "{}", "x", "000007"];
    let short_cut = ShortCut::of(&CLAIM, include_str!("join.lua"), "local stored = nil\n");

    for keys in [&KEYS[..3], &KEYS] {
        short_cut.compare("hold('a', 20000, 0) wait('b', {})", &short, &general, keys, &arguments);
    }
}

#[test]
#[ignore = "needs Redis"]
fn w1_the_short_cut_hands_over_as_the_general_text_does() {
    let short = [
        "wait('b', {})",
        "wait('b', {}) wait('c', {})",
        "wait('b', {}) wait('c', {channel = 'other'})",
        "wait('b', {mode = 'h', channel = 'sharded'}) wait('c', {})",
        "wait('b', {age = 9999, ttl = 1000}) wait('c', {})",
        "wait('b', {}) wait('c', {}) call('PERSIST', LOCK)",
    ];

    let general = [
        "",
        "wait('b', {age = 10000, channel = 'frozen'}) wait('c', {})",
        "wait('b', {channel = 'other'})",
        "wait('b', {channel = 'other'}) wait('c', {})",
        "wait('b', {channel = 'other'}) wait('c', {wants = ' r'})",
        "wait('b', {wants = ' r'}) wait('c', {wants = ' r'})",
        "wait('b', {ttl = 300}) wait('c', {})",
        "wait('b', {mode = 'p'}) wait('c', {})",
        "wait('b', {mode = 'b'}) wait('c', {})",
        "wait('b', {mode = 'S'}) wait('c', {})",
        "wait('b', {}) call('HDEL', WAITERS, token('b')) wait('c', {})",
        "wait('b', {}) hold('a', 0, 0)",
        "wait('b', {}) hold('d', 20000, 0)",
    ];
    let beginning = format!("1-{}", "a".repeat(40));
    let short_cut = ShortCut::of(&RELEASE, include_str!("hand_over.lua"), "");
    short_cut.compare("hold('a', 20000, 0)", &short, &general, &KEYS[..3], &[&beginning]);
}

#[test]
#[ignore = "needs Redis"]
fn o2_the_short_cut_confirms_as_the_general_text_does() {
    let short = ["", "hold('a', -500, 1500)"];
    let general = [
        "hold('d', 1000, 0)",
        "hold('0', 1000, 0)",
        "call('DEL', LOCK)",
        "hold('a', 20000, 10000)",
        "hold('a', 20000, 10000) call('PERSIST', LOCK)",
    ];
    let owner = "a".repeat(40);
    let short_cut = ShortCut::of(&RENEW, include_str!("confirm.lua"), "local stored = nil\n");
    for ttl in ["2000", "30000"] {
        short_cut.compare("hold('a', 1000, 0)", &short, &general, &KEYS[..1], &[&owner, ttl]);
    }
    let confirm = |preparation| short_cut.server.run(&RENEW.text, preparation, &KEYS[..1], &[&owner, "30000"]).outcome;
    assert_eq!(confirm("hold('a', 1000, 0) call('PERSIST', LOCK)"), confirm("hold('a', 1000, 0)"));
}

#[test]
#[ignore = "needs Redis"]
fn f1_a_free_lock_gets_the_fence_that_the_general_script_would_issue() {
    const TICK: u64 = 1_800_000_000_123_456 / fencepost_core::fence::clock::TICK_US;
    let server = Server::start();
    let owner = "a".repeat(40);
    let header = format!("1-{owner}{:014}{:011}{:014}{{", 0, 30_000, 1_800_000_000_123_u64);
    let take = |preparation: &str| {
        server.run(&CLAIM_FREE.text, preparation, &[KEYS[0], KEYS[3]], &[&header, r#""pid":1}"#, "30000", "000007"])
    };

    let last = |fence: String| format!("call('SET', FENCE, '{fence}')");
    for preparation in [String::new(), last(format!("{:014} 000009", TICK - 1))] {
        let arguments = [&owner, "30000", "once", "s", "heard", r#"{"pid":1}"#, "x", "000007"];
        let taken = take(&preparation);
        assert_eq!(taken.reply, format!(r#"["tag","{TICK:014}y"]"#));
        assert_eq!(taken.outcome, server.run(&CLAIM.text, &preparation, &KEYS, &arguments).outcome);
    }

    let left_to_the_general_script = [
        last(format!("{TICK:014} 000001")),
        last(format!("{:014} 000001", TICK + 1)),
        last("00000000000001 00000?".into()),
        last("1 1".into()),
        "call('RPUSH', FENCE, 'other')".into(),
        "call('RPUSH', LOCK, 'other')".into(),
        "hold('b', 20000, 0)".into(),
    ];

    for preparation in left_to_the_general_script {
        let refused = take(&preparation);
        assert_eq!(refused.reply, format!(r#"["tag","{TICK:014}n"]"#), "{preparation}");
        assert_eq!(refused.outcome, server.run("return 0", &preparation, &[], &[]).outcome, "{preparation}");
    }
}

/// A script with and without its short cut.
struct ShortCut {
    server: Server,
    with: &'static str,
    without: String,
}

impl ShortCut {
    fn of(script: &'static Script, text: &str, replacement: &str) -> Self {
        Self { server: Server::start(), with: &script.text, without: script.text.replace(text, replacement) }
    }

    /// Each case is Lua that follows `base`. The short cut must serve only the `short` ones, and no foreign value.
    fn compare(&self, base: &str, short: &[&str], general: &[&str], keys: &[&str], arguments: &[&str]) {
        let foreign = FOREIGN.map(|damage| format!("{} {damage}", short[0]));
        let others = general.iter().copied().chain(foreign.iter().map(String::as_str));
        for (case, is_short) in short.iter().map(|case| (*case, true)).chain(others.map(|case| (case, false))) {
            let run = |text| self.server.run(text, &format!("{base} {case}"), keys, arguments);
            let [with, without] = [self.with, &self.without].map(run);
            assert_eq!((with.reply, with.outcome), (without.reply, without.outcome), "{case}");
            assert_eq!(with.commands < without.commands, is_short, "whether the short cut serves: {case}");
        }
    }
}

/// A server with one subscriber.
struct Server {
    redis: RedisServer,
    _subscriber: TcpStream,
}

/// The reply of `tests.lua`.
struct Run {
    commands: i64,
    reply: String,
    outcome: String,
}

impl Server {
    fn start() -> Self {
        let redis = RedisServer::start();
        let mut subscriber = TcpStream::connect(redis.address()).unwrap();
        subscriber.write_all(b"SUBSCRIBE heard frozen\r\nSSUBSCRIBE {x}:sharded\r\n").unwrap();
        subscriber.read_exact(&mut [0]).unwrap();
        Self { redis, _subscriber: subscriber }
    }

    fn run(&self, script: &str, preparation: &str, keys: &[&str], arguments: &[&str]) -> Run {
        let text = include_str!("tests.lua").replace("PREPARATION", preparation).replace("SCRIPT", script);
        let reply =
            self.redis.command(&[&["EVAL", &text, &keys.len().to_string()], keys, arguments, &["tag"]].concat());
        let Reply::List(parts) = reply else { panic!("{preparation}: {reply:?}") };
        let [Reply::Number(commands), Reply::Text(reply), Reply::Text(outcome)] = &parts[..] else {
            panic!("{parts:?}")
        };
        Run { commands: *commands, reply: reply.clone(), outcome: outcome.clone() }
    }
}
