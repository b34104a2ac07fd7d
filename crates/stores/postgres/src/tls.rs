//! When the client goes without TLS.

use fencepost_core::{error::chain, tls};
use tokio_postgres::error::SqlState;

/// For `sslmode=prefer`: connects again without TLS if `first` may have failed because of it, as libpq does.
pub(crate) async fn or_plain<T>(
    first: tokio_postgres::Error,
    plain: impl Future<Output = Result<T, tokio_postgres::Error>>,
) -> Result<T, tokio_postgres::Error> {
    let by_hba_rule =
        |error: &tokio_postgres::Error| error.code() == Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION);
    let text = chain(&first);
    if !by_hba_rule(&first) && !["TLS handshake", "received fatal alert"].iter().any(|part| text.contains(part)) {
        return Err(first);
    }
    if !by_hba_rule(&first) {
        tls::warn_of_fallback("PostgreSQL", &text);
    }
    plain.await.map_err(|second| if by_hba_rule(&second) { first } else { second })
}
