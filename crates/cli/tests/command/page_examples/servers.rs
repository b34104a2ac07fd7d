//! The servers that the examples use: one of each kind, for all pages.

use fencepost_servers::{EtcdCluster, MysqlServer, PostgresServer, RedisServer, ZooKeeperServer};

use crate::{serve::Service, world::World};

#[derive(Default)]
pub(super) struct Servers {
    redis: Option<RedisServer>,
    redlock: Option<[RedisServer; 3]>,
    postgres: Option<PostgresServer>,
    mysql: Option<MysqlServer>,
    etcd: Option<EtcdCluster>,
    zookeeper: Option<ZooKeeperServer>,
    service: Option<Service>,
    /// Whether an example of the present page may have changed the database.
    database_used: bool,
}

impl Servers {
    /// The host and port of a server of this kind, and what stands for all hosts of a URL that names several.
    pub(super) fn addresses(&mut self, kind: &str) -> (String, String) {
        let one = match kind {
            "redis" => self.redis.get_or_insert_with(RedisServer::start).address(),
            "postgres" => {
                self.database_used = true;
                self.postgres.get_or_insert_with(postgres).address()
            }
            "mysql" => self.mysql.get_or_insert_with(mysql).address(),
            "etcd" => self.etcd.get_or_insert_with(|| EtcdCluster::start(1)).address(0),
            "zookeeper" => self.zookeeper.get_or_insert_with(ZooKeeperServer::start).address(),
            "service" => {
                let service = self.service.get_or_insert_with(|| Service::start(World::new(), &[]));
                return (service.address.clone(), service.address.clone());
            }
            "redlock" => {
                let servers = self.redlock.get_or_insert_with(|| [(); 3].map(|()| RedisServer::start()));
                let hosts = servers.each_ref().map(|server| server.address().to_string());
                // They have just started, and forget nothing.
                return (hosts[0].clone(), format!("{}?restart_guard=0", hosts.join(",")));
            }
            other => panic!("no server is called {other:?}"),
        };

        (one.to_string(), one.to_string())
    }

    /// Removes what the examples of a page left, where it would change the output of the next page's.
    pub(super) fn clear(&mut self) {
        self.redis.iter().for_each(|server| drop(server.command(&["FLUSHALL"])));
        if std::mem::take(&mut self.database_used) {
            self.postgres.iter().for_each(create_shop);
        }
    }
}

fn mysql() -> MysqlServer {
    let server = MysqlServer::start();
    server.create_database("shop");
    server.sql("CREATE USER app; GRANT ALL ON shop.* TO app");
    server
}

fn postgres() -> PostgresServer {
    let server = PostgresServer::start();
    server.sql("postgres", "CREATE ROLE app LOGIN PASSWORD 'secret'");
    server.sql("postgres", "CREATE ROLE admin LOGIN SUPERUSER");
    create_shop(&server);
    server
}

/// The database of the examples, with a table of the reader's.
fn create_shop(server: &PostgresServer) {
    server.sql("postgres", "DROP DATABASE IF EXISTS shop WITH (FORCE)");
    server.sql("postgres", "CREATE DATABASE shop OWNER app");
    server.sql(
        "shop",
        "CREATE TABLE orders (id bigint PRIMARY KEY, state text); INSERT INTO orders VALUES (1001, 'new')",
    );
}
