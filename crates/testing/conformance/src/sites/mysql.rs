use fencepost_core::name::LockName;
use fencepost_servers::{
    MysqlServer, Shared,
    set_up::{self, SetUp},
};

use super::{Tenancy, hosted::Hosted};
use crate::site::{DoesNotApply, Tampering, Verdict};

/// A namespace on a server of MariaDB or MySQL.
#[derive(Debug)]
pub struct MysqlSite {
    server: Tenancy<MysqlServer>,
}

static MARIADB: Shared<MysqlServer> = Shared::new();

/// A fresh namespace in a database of MariaDB.
pub async fn mysql() -> MysqlSite {
    site(&set_up::MARIADB, &MARIADB).await
}

/// MariaDB with `mode=session`.
pub async fn mysql_session() -> MysqlSite {
    site(&set_up::MARIADB_SESSION, &MARIADB).await
}

/// A fresh namespace in a database of Oracle's MySQL.
pub async fn oracle_mysql() -> MysqlSite {
    static SHARED: Shared<MysqlServer> = Shared::new();
    site(&set_up::MYSQL, &SHARED).await
}

async fn site(set_up: &'static SetUp, shared: &Shared<MysqlServer>) -> MysqlSite {
    let add_stranger = |server: &MysqlServer| drop(server.sql("CREATE USER mallory IDENTIFIED BY 'right-password'"));
    MysqlSite { server: Tenancy::of(set_up, shared, add_stranger).await }
}

impl MysqlSite {
    /// Changes the row of a lock.
    fn set(&self, name: &LockName, columns: &str) {
        self.server.sql(&format!("UPDATE fencepost_locks SET {columns} WHERE {}", self.row(name)));
    }

    fn row(&self, name: &LockName) -> String {
        format!("namespace = '{}' AND name = '{name}'", self.server.namespace)
    }
}

impl Hosted for MysqlSite {
    type Servers = MysqlServer;

    fn tenancy(&self) -> &Tenancy<MysqlServer> {
        &self.server
    }

    async fn change(&self, how: Tampering<'_>) -> Verdict {
        match how {
            Tampering::Delete(name) => {
                drop(self.server.sql(&format!("DELETE FROM fencepost_locks WHERE {}", self.row(name))));
            }
            Tampering::PlantForeign(name) => {
                self.server.sql(&format!(
                    "REPLACE INTO fencepost_locks (namespace, name, version, served, fence, others) \
                         VALUES ('{}', '{name}', 1, 1, 1, 'foreign')",
                    self.server.namespace
                ));
            }
            Tampering::PlantWrongType(_) => return Err(DoesNotApply("columns have one type of content")),
            Tampering::CorruptFence(name) => self.set(name, &format!("fence = {}", i64::MAX)),
            Tampering::MakePermanent(name) => self.set(name, &format!("expires_at = {}", i64::MAX)),
            Tampering::FlushScripts => return Err(DoesNotApply("the store has no scripts")),
            Tampering::CutMessages => return Err(DoesNotApply("no connection carries messages")),
        }

        Ok(())
    }

    fn count_connections(&self) -> usize {
        // This question's own connection is one of them.
        self.server.sql("SHOW PROCESSLIST").iter().filter(|row| row.contains("\troot\t")).count() - 1
    }
}
