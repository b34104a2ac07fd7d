//! The page for people, at `/`.
//!
//! # Design
//!
//! **One answer has the whole page.** Its security policy names the style and the script by their digests, so the
//! browser runs nothing else, whatever users write into names and labels. The page uses the same requests as every
//! other client, and shows no lock without a token where the service needs one. Rejected: files of their own, which
//! would need a list of paths that are open to all.

use std::sync::LazyLock;

use axum::response::{Html, IntoResponse};
use base64::{Engine, prelude::BASE64_STANDARD};
use http::header;
use sha2::{Digest, Sha256};

const HTML: &str = include_str!("page/page.html");
const STYLE: &str = include_str!("page/page.css");
/// The files are one module in the browser, so each can use what the others declare. page.js starts it.
const SCRIPT: &str = concat!(
    include_str!("page/dom.js"),
    include_str!("page/words.js"),
    include_str!("page/service.js"),
    include_str!("page/feed.js"),
    include_str!("page/filter.js"),
    include_str!("page/elections.js"),
    include_str!("page/locks.js"),
    include_str!("page/changes.js"),
    include_str!("page/dialog.js"),
    include_str!("page/breaking.js"),
    include_str!("page/pausing.js"),
    include_str!("page/runs.js"),
    include_str!("page/advice.js"),
    include_str!("page/jobs.js"),
    include_str!("page/token.js"),
    include_str!("page/page.js"),
);

static PAGE: LazyLock<String> = LazyLock::new(|| {
    HTML.replacen("</head>", &format!("<style>{STYLE}</style>\n</head>"), 1).replacen(
        "</body>",
        &format!("<script type=\"module\">{SCRIPT}</script>\n</body>"),
        1,
    )
});

/// The page can connect to this service alone, and nothing can make text into markup or a script.
static POLICY: LazyLock<String> = LazyLock::new(|| {
    let digest = |text: &str| BASE64_STANDARD.encode(Sha256::digest(text));
    format!(
        "default-src 'none'; script-src 'sha256-{}'; style-src 'sha256-{}'; connect-src 'self'; img-src data:; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'",
        digest(SCRIPT),
        digest(STYLE),
    )
});

/// A page that shows the locks and the jobs to people
#[utoipa::path(get, path = "/", tag = "watch",
    responses((status = 200, description = "The page", content_type = "text/html", body = String)))]
pub(crate) async fn page() -> impl IntoResponse {
    let headers = [
        (header::CONTENT_SECURITY_POLICY, POLICY.as_str()),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CACHE_CONTROL, "no-cache"),
    ];
    (headers, Html(PAGE.as_str()))
}
