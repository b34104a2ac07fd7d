use fencepost::{Efficiency, Error, Locks, once::Ran};
use std::time::Duration;

/// Returns the HTTP status and the receipt. Take `account` from the login, and `key` from `Idempotency-Key`.
async fn invite(locks: &Locks<Efficiency>, account: u64, key: &str, body: &str) -> Result<(u16, String), Error> {
    if key.is_empty() || key.len() > 200 || !key.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Ok((400, String::new()));
    }
    let key = format!("invitations/{account}/{key}"); // two customers can choose the same key

    // The mail goes out even if a web server drops this call. At a shutdown, `locks.close()` waits for it.
    let once = locks.once(&key).fingerprint(body).wait(Duration::from_secs(10));
    match once.spawn(send_invitation(key, body.into())).await? {
        Ran::Refused(why) => Ok((why.status(), String::new())), // 409 during a slow mail, 422 for another body
        ran => Ok((200, ran.into_result()?)),
    }
}

/// A crash can repeat this, so pass the key on to the mail service, as its `Idempotency-Key`.
async fn send_invitation(key: String, body: String) -> Result<String, Error> {
    Ok(format!("receipt {key} for {body}"))
}
