//! Repeats the recorded conversations with the services of 0.1.1 and 0.1.2. Today's replies may only add fields.

use std::collections::HashMap;

use serde::Deserialize;
use serde_json::Value;

use crate::world::World;

/// A line of the recording.
#[derive(Deserialize)]
struct Exchange {
    request: String,
    /// `OWNER` stands for the last owner token that the service has sent.
    body: Option<Value>,
    status: Option<u16>,
    /// The next event of this request's stream, which stays open.
    event: Option<String>,
    reply: Value,
}

#[test]
fn each_route_of_0_1_1_replies_as_it_did() {
    repeat(include_str!("0.1.1/service/conversation.jsonl"));
}

#[test]
fn each_new_route_of_0_1_2_replies_as_it_did() {
    repeat(include_str!("0.1.2/service/conversation.jsonl"));
}

fn repeat(conversation: &str) {
    let world = World::new();
    let mut streams = HashMap::new();
    let mut owner = String::new();
    for line in conversation.lines() {
        let recorded: Exchange = serde_json::from_str(line).unwrap();
        let (method, path) = recorded.request.split_once(' ').unwrap();
        let reply = if let Some(event) = &recorded.event {
            streams.entry(path.to_owned()).or_insert_with(|| world.listen(method, path)).expect(event)
        } else {
            let body = recorded.body.map(|body| body.to_string().replace("OWNER", &owner)).unwrap_or_default();
            let answer = world.ask(method, path, &["Content-Type: application/json"], &body);
            assert_eq!(Some(answer.status), recorded.status, "{line}\n{answer:?}");
            serde_json::from_str(&answer.body).unwrap_or(Value::String(answer.body))
        };
        assert!(includes(&reply, &recorded.reply), "recorded: {line}\ntoday: {reply}");
        owner = reply["owner"].as_str().map_or(owner, str::to_owned);
    }
}

/// `STRING` and `NUMBER` stand for values that differ from run to run, and for messages.
fn includes(today: &Value, recorded: &Value) -> bool {
    match (today, recorded) {
        (Value::Object(today), Value::Object(recorded)) => {
            recorded.iter().all(|(key, recorded)| today.get(key).is_some_and(|today| includes(today, recorded)))
        }
        (Value::Array(today), Value::Array(recorded)) => {
            today.len() == recorded.len()
                && today.iter().zip(recorded).all(|(today, recorded)| includes(today, recorded))
        }
        (Value::String(_), any) if any == "STRING" => true,
        (Value::Number(_), any) if any == "NUMBER" => true,
        _ => today == recorded,
    }
}
