//! Sets up a new connection, and learns which server it has reached.

use std::collections::HashMap;

use mysql_async::Conn;

use crate::{
    epoch::{self, Epoch},
    failure::{self, Cause, Failure},
    receipt::{Binlog, column, exchange},
};

/// The server's own settings must not change what the statements mean, or let them wait for a row or a table as long as
/// the client waits for the answer. A connection is idle between two renewals.
const SETTINGS: &str = "SET SESSION autocommit = 1, sql_mode = 'STRICT_ALL_TABLES', innodb_lock_wait_timeout = 1, \
    lock_wait_timeout = 1, wait_timeout = 28800";

/// Clusters in which several servers take writes: the setting that shows one, its value there, and the setting that
/// makes a statement wait for the changes of the other servers. Without it, a server that lags takes a lost lease for
/// held, and a held one for lost.
const CLUSTERS: [(&str, &str, &str); 2] = [
    ("wsrep_on", "ON", "SET SESSION wsrep_sync_wait = 7"),
    ("group_replication_single_primary_mode", "OFF", "SET SESSION group_replication_consistency = 'BEFORE'"),
];

/// The settings that say where a server runs. Addresses do not: two may lead to one server, and one to several in turn.
const LOCATION: [&str; 3] = ["hostname", "port", "datadir"];
const READ_ONLY: [&str; 2] = ["read_only", "innodb_read_only"];
/// Two names of one setting.
const READ_ONLY_TRANSACTIONS: [&str; 2] = ["transaction_read_only", "tx_read_only"];

/// A server that takes writes, as it was at the login.
#[derive(Debug)]
pub(crate) struct Server {
    pub(crate) address: String,
    /// Its name in replication, which it keeps in a new container. Empty if it has peers, since these count as one.
    pub(crate) identity: String,
    /// Tells apart copies that have kept one identity. Empty if the server has peers.
    location: String,
    /// Whether other servers take writes to the same tables.
    pub(crate) has_peers: bool,
    /// Whether the transactions of this connection may only read, which is enough for a listing.
    pub(crate) only_reads: bool,
    /// Whether the connection is this client's alone. A proxy that shares connections greets with an id of its own.
    pub(crate) is_direct: bool,
    /// The number of this connection, if it is direct.
    pub(crate) connection_id: u32,
    /// Whether the server limits the connections of this user.
    pub(crate) limits_user: bool,
    pub(crate) binlog: Binlog,
    pub(crate) epoch: Epoch,
    pub(crate) lacks_tables: bool,
}

impl Server {
    /// Fails if the server is read-only.
    pub(crate) async fn set_up(connection: &mut Conn, address: &str) -> Result<Self, Failure> {
        let connection_id = connection.id();
        let mut send = async |text: String| exchange(connection, text, Binlog::Rows).await;
        send(SETTINGS.to_owned()).await?;

        let names = [
            &LOCATION[..],
            &READ_ONLY,
            &READ_ONLY_TRANSACTIONS,
            &["server_uuid", "server_id", "log_bin", "binlog_format", "pseudo_thread_id", "max_user_connections"],
            &CLUSTERS.map(|(name, ..)| name),
        ];
        let query = format!("SHOW VARIABLES WHERE Variable_name IN ('{}')", names.concat().join("', '"));
        let rows = send(query).await?.rows;
        let settings: HashMap<String, String> =
            rows.iter().filter_map(|row| column(row, 0).ok().zip(column(row, 1).ok())).collect();
        let setting = |name: &str| settings.get(name).map_or("", String::as_str);
        if READ_ONLY.into_iter().any(|name| !matches!(setting(name), "OFF" | "0" | "")) {
            return Err(failure::read_only(address));
        }

        let cluster = CLUSTERS.into_iter().find(|(name, value, _)| setting(name) == *value);
        if let Some((.., wait_for_peers)) = cluster {
            send(wait_for_peers.to_owned()).await?;
        }

        let location = if cluster.is_some() { String::new() } else { LOCATION.map(setting).join(" ") };
        let identity = match ["server_uuid", "server_id", "log_bin"].map(setting) {
            _ if cluster.is_some() => String::new(),
            ["", "1", "OFF"] => location.clone(), // each MariaDB has this id until somebody sets up replication
            ["", id, _] | [id, ..] => id.to_owned(),
        };

        let epoch = send(epoch::READ.to_owned()).await;
        Ok(Self {
            address: address.to_owned(),
            identity,
            location,
            has_peers: cluster.is_some(),
            only_reads: READ_ONLY_TRANSACTIONS.map(setting).contains(&"ON"),
            is_direct: setting("pseudo_thread_id") == connection_id.to_string(),
            connection_id,
            limits_user: setting("max_user_connections") != "0",
            binlog: match (setting("log_bin"), setting("binlog_format")) {
                ("ON", "STATEMENT") => Binlog::Statements,
                _ => Binlog::Rows,
            },
            lacks_tables: epoch.as_ref().is_err_and(|failure| failure.cause == Cause::NoTable),
            epoch: Epoch::of(epoch)?,
        })
    }

    /// Whether claims can hold signal locks. Peers would not see them, and replicas must not repeat them.
    pub(crate) fn has_signal_locks(&self) -> bool {
        self.is_direct && !self.has_peers && self.binlog == Binlog::Rows
    }

    /// Equal for two connections to one running server.
    pub(crate) fn instance(&self) -> (&str, &str) {
        (&self.identity, &self.location)
    }

    /// Whether clients have written to this server in its latest epoch. Otherwise it is new, or was a replica then.
    pub(crate) fn is_established(&self) -> bool {
        self.epoch.primary == self.identity
    }
}
