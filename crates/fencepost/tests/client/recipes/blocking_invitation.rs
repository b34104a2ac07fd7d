use fencepost::{Efficiency, Error, blocking::Locks, once::Begun};
use std::time::Duration;

/// Returns the HTTP status and the receipt.
fn invite(locks: &Locks<Efficiency>, account: u64, key: &str, body: &str) -> Result<(u16, String), Error> {
    if key.is_empty() || key.len() > 200 || !key.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Ok((400, String::new()));
    }
    let key = format!("invitations/{account}/{key}"); // two customers can choose the same key

    let once = locks.once(&key).fingerprint(body).wait(Duration::from_secs(10));
    match locks.wait(once.begin::<String>())? {
        Begun::Ours(guard) => {
            let receipt = send_invitation(&key, body);
            if let Err(why) = locks.wait(guard.keep(&receipt)) {
                eprintln!("sent, but the receipt is not stored: {why}");
            }
            Ok((200, receipt))
        }
        Begun::Repeated(kept) => Ok((200, kept.value)),
        Begun::Refused(why) => Ok((why.status(), String::new())), // 422 for another body
    }
}

/// Your blocking work. A crash can repeat it, so pass the key on to the mail service.
fn send_invitation(key: &str, body: &str) -> String {
    format!("receipt {key} for {body}")
}
