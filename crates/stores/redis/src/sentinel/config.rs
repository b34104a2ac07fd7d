//! The settings of the sentinels and their master.

use std::time::Duration;

use fencepost_core::{
    error::Error,
    url::{
        StoreUrl,
        settings::{host_and_port, invalid, limit, secret},
    },
};

use crate::config::{self, RedisConfig, database, options_of};

const DEFAULT_PORT: u16 = 26379;
/// The limit for a sentinel's reply. It is shorter than for the master, since a sentinel has little other work.
const ANSWERS_WITHIN: Duration = Duration::from_secs(1);

/// The settings for a master behind sentinels.
#[derive(Clone, Debug)]
pub struct SentinelConfig {
    /// The sentinels, all of which the client asks.
    pub sentinels: Vec<RedisConfig>,
    /// The name under which the sentinels monitor the master.
    pub service: String,
    /// The master's login, database, TLS and timeouts. Its host and port are ignored, since the sentinels supply them.
    pub master: RedisConfig,
}

impl SentinelConfig {
    /// Reads `redis+sentinel://[USER:PASSWORD@]SENTINEL[:PORT],…/SERVICE[/DATABASE]`. The login and the options of a
    /// single server are for the master, and the sentinels have options of their own. TLS applies to both.
    pub fn from_url(mut url: StoreUrl) -> Result<Self, Error> {
        let path = url.path().trim_start_matches('/').to_owned();
        let (service, number) = path.split_once('/').unwrap_or((&path, ""));
        if service.is_empty() || url.hosts().is_empty() {
            return Err(invalid("the URL names no sentinels or no service")
                .advise("write redis+sentinel://SENTINEL,SENTINEL,SENTINEL/SERVICE"));
        }

        let mut master = RedisConfig::new("", 0);
        master.database = database(url.take("db"), number)?;
        let master = master.take_options(&mut url)?;
        let within = limit(&mut url, "sentinel_timeout", ANSWERS_WITHIN)?;
        let asking = RedisConfig {
            database: 0,
            user: url.take("sentinel_user"),
            password: secret(&mut url, "sentinel_password")?,
            timeout: within,
            connect_timeout: within,
            replicas: None,
            ..master.clone()
        };
        if asking.user.is_some() && asking.password.is_none() {
            return Err(invalid(
                "the URL gives `sentinel_user` without `sentinel_password` or `sentinel_password_file`",
            ));
        }

        let sentinel = |host: &String| host_and_port(host, DEFAULT_PORT).map(|(host, port)| asking.at(&host, port));
        let sentinels = url.hosts().iter().map(sentinel).collect::<Result<Vec<_>, _>>()?;
        config::refuse_twice(&sentinels)?;
        let known = options_of(master.tls.is_some());
        url.finish(&format!("{known}, sentinel_user, sentinel_password, sentinel_password_file, sentinel_timeout"))?;
        Ok(Self { sentinels, service: service.to_owned(), master })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(url: &str) -> Result<SentinelConfig, Error> {
        SentinelConfig::from_url(StoreUrl::parse(url).unwrap())
    }

    #[test]
    fn a_url_names_sentinels_and_a_service() {
        let config = read("redis+sentinel://bob:pw@a,b:7000,[::1]/locks/3?sentinel_password=s&timeout=150ms").unwrap();
        let places: Vec<_> = config.sentinels.iter().map(RedisConfig::address).collect();
        assert_eq!(places, ["a:26379", "b:7000", "[::1]:26379"]);
        assert_eq!((&*config.service, config.master.database), ("locks", 3));
        assert_eq!(
            [&config.master, &config.sentinels[0]].map(|server| server.password.as_ref().unwrap().initial().unwrap()),
            ["pw", "s"]
        );
        assert_eq!((config.sentinels[0].user.as_deref(), config.sentinels[0].database), (None, 0));
        assert!(read("rediss+sentinel://a/locks").unwrap().sentinels[0].tls.is_some());
    }

    #[test]
    fn what_is_not_known_is_refused_without_repeating_a_secret() {
        for bad in [
            "redis+sentinel://a,b",
            "redis+sentinel:///locks",
            "redis+sentinel://a,b,a/locks",
            "redis+sentinel://a/locks/x",
            "redis+sentinel://a/locks?sentinel_user=bob",
            "redis+sentinel://a/locks?sentinel_password=hunter2&sentinel_password_file=/nowhere",
            "redis+sentinel://a/locks?sentinel_password=hunter2&nope=1",
            "redis+sentinel://a/locks?sentinel_timeout=0",
        ] {
            let error = read(bad).unwrap_err();
            assert!(!error.to_string().contains("hunter2"), "{error}");
        }
        assert!(
            !format!("{:?}", read("redis+sentinel://a/locks?sentinel_password=hunter2").unwrap()).contains("hunter2")
        );
    }
}
