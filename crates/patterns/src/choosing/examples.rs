//! The recommendations in Python, and as requests to `fencepost serve`.

use super::ByHand;

pub(super) const ONCE_IN_PYTHON: ByHand = ByHand {
    language: "python",
    text: r#"import re, urllib.parse
locks = fencepost.open(url)
def invite(account, key, body):  # returns the HTTP status and the receipt
    if not re.fullmatch("[!-~]{1,100}", key or ""):
        return 400, None
    account = urllib.parse.quote(str(account), safe="")
    key = f"invitations/{account}/{key}"  # two customers can choose the same key
    try:  # asyncio needs `locks.aio.once`, and `locks.aio.close()` at shutdown
        return 200, locks.once(key, lambda: send_invitation(body, idempotency_key=key), payload=body, wait=10)
    except fencepost.Error as error:
        if error.http_status is None:
            raise
        return error.http_status, None"#,
};

pub(super) const ONCE_OVER_HTTP: ByHand = ByHand {
    language: "http",
    text: r#"# Refuse an empty KEY, and percent-encode it. 200 has the earlier result, 409 means in progress, and 422 another BODY.
POST /v1/once/invitations/ACCOUNT/KEY/begin {"ttl": "1m", "payload": "BODY"}
# After 201, do the work, renew within `remaining_ms`, and store the result.
POST /v1/once/invitations/ACCOUNT/KEY/renew {"owner": "OWNER"}
POST /v1/once/invitations/ACCOUNT/KEY/keep {"owner": "OWNER", "result": "sent"}"#,
};

pub(super) const LOCK_IN_PYTHON: ByHand = ByHand {
    language: "python",
    text: r#"locks = fencepost.open(url)
with locks.lock("cache", wait=0):  # raises fencepost.Busy if it is held
    work()"#,
};

pub(super) const LOCK_OVER_HTTP: ByHand = ByHand {
    language: "http",
    text: r#"# 409 means busy. After 201, renew within `remaining_ms`, and stop the work at 410.
POST /v1/locks/cache/take {"ttl": "30s"}
POST /v1/locks/cache/renew {"owner": "OWNER"}
POST /v1/locks/cache/release {"owner": "OWNER"}"#,
};

pub(super) const FENCE_IN_PYTHON: ByHand = ByHand {
    language: "python",
    text: r#"locks = fencepost.open(url, fenced=True)
with locks.lock("orders/1001", wait="5s") as lease:
    work(lease.fence)  # send the fence with every read and write"#,
};

pub(super) const FENCE_OVER_HTTP: ByHand = ByHand {
    language: "http",
    text: r#"# 409 means busy. After 201, send `fence_str` with every read and write, and renew within `remaining_ms`.
POST /v1/locks/orders/1001/take {"ttl": "30s", "wait": "5s"}
POST /v1/locks/orders/1001/renew {"owner": "OWNER"}
POST /v1/locks/orders/1001/release {"owner": "OWNER"}"#,
};
