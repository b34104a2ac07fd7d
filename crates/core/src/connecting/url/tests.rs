use super::*;

#[test]
fn a_url_comes_apart() {
    let mut url = StoreUrl::parse("redis://bob:p%40ss@h1:6379,[::1]:7000/3?timeout=150ms&tls=no").unwrap();
    assert_eq!((url.scheme(), url.user(), url.password()), ("redis", Some("bob"), Some("p@ss")));
    assert_eq!((url.hosts(), url.path()), (&["h1:6379".to_owned(), "[::1]:7000".to_owned()][..], "/3"));
    assert_eq!(url.take_span("timeout").unwrap(), Some(Duration::from_millis(150)));
    assert_eq!(url.take_switch("tls").unwrap(), Some(false));
    url.finish("timeout, tls").unwrap();
    assert_eq!(StoreUrl::parse("file:/var/lock").unwrap().path(), "/var/lock");
    assert_eq!(StoreUrl::parse("file:///var/a%20b").unwrap().path(), "/var/a b");
}

/// As an environment file saved on Windows, or a careless script, leaves them.
#[test]
fn c3_what_nobody_sees_in_a_url_never_makes_another_store_of_it() {
    for (url, expected) in [
        ("file:/tmp/l\r", "the store URL ends with a carriage return"),
        ("file:/tmp/l ", "the store URL ends with a space"),
        ("file:/tmp/\tl", "the store URL contains the control character \\u{9}"),
        ("file:/tmp/l ?network=yes", "the URL's path ends with a space"),
        ("redis://h1 ,h2/3", "the URL's host ends with a space"),
        ("redis://bob:hunter2 @h", "the URL's password ends with a space"),
        ("redis://h?user=bob &tls=no", "the URL's option `user` ends with a space"),
    ] {
        let error = StoreUrl::parse(url).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidInput, "{url:?}");
        assert!(error.to_string().starts_with(expected) && !error.to_string().contains("hunter2"), "{url:?}: {error}");
    }
    assert_eq!(StoreUrl::parse("file:/my locks/a%20").unwrap().path(), "/my locks/a ");
}

#[test]
fn hosts_may_have_logins_of_their_own() {
    let url = StoreUrl::parse("redlock://a:p%401@h1:1,h2,:hunter2@h3:3").unwrap();
    assert_eq!(url.hosts(), ["h1:1", "h2", "h3:3"]);
    assert_eq!((url.user(), url.password()), (None, None));
    assert_eq!(url.login_of(0), (Some("a"), Some("p@1")));
    assert_eq!(url.login_of(1), (None, None));
    assert_eq!(url.login_of(2), (None, Some("hunter2")));
    assert!(!format!("{url} {url:?} {}", StoreUrl::passed_on("redlock://:hunter2@h1,:b@h2")).contains("hunter2"));
    let repeated = StoreUrl::parse("zookeeper://a:b@h1,a:b@h2").unwrap();
    assert_eq!((repeated.user(), repeated.password()), (Some("a"), Some("b")));
    let shared = StoreUrl::parse("redlock://a:b@c@h1,h2").unwrap();
    assert_eq!(shared.login_of(1), (Some("a"), Some("b@c")), "one login stands before all hosts");
}

#[test]
fn no_secret_leaves_a_url() {
    let url = StoreUrl::parse("redis://bob:hunter2@h/0?key_password=hunter2").unwrap();
    assert!(!format!("{url} {url:?}").contains("hunter2"));
    for bad in ["hunter2", "re dis://x:hunter2@h", "redis://h?a=hunter2&a=hunter2", "redis://:%ffhunter2@h"] {
        assert!(!StoreUrl::parse(bad).unwrap_err().to_string().contains("hunter2"));
    }
    for unencoded in ["redis://:hunter/2@h", "redis://bob:hunter?2@h"] {
        assert!(StoreUrl::parse(unencoded).unwrap_err().to_string().contains("%2F"), "{unencoded}");
    }

    for unclear in ["mysql://bob:/hunter2@h/db", "mysql://bob:12/hunter2@h/db", "mysql://bob:a@b/hunter2@h/db"] {
        assert_eq!(StoreUrl::parse(unclear).unwrap().to_string(), "mysql://…@h/db");
    }
    assert_eq!(StoreUrl::parse("mysql:/bob:hunter2@h/db").unwrap().to_string(), "mysql://…@h/db");
    assert_eq!(StoreUrl::parse("file:/run/app@1").unwrap().to_string(), "file:/run/app@1");

    for slip in [
        "file:/locks&moving_to=redis://:hunter2@h",
        "postgres://h/db;sslPassword=hunter2",
        "redis://h&fence=clock",
        "rediss+cluster://h:6380,password=hunter2,ssl=True",
    ] {
        assert!(StoreUrl::parse(slip).unwrap_err().to_string().contains("write `?`"), "{slip}");
    }

    for sound in [
        "file:/a&b=c",
        "redis://:a&token=b@h",
        "postgres://h:/db?user=a@b",
        "postgres://h:5432/a@b",
        "postgres://[::1]/a@b",
        "postgres://h1:1,h2?user=a@b",
    ] {
        StoreUrl::parse(sound).unwrap();
    }
    assert!(StoreUrl::parse("redis://h?nope=1").unwrap().finish("timeout").is_err());
}

#[test]
fn what_is_passed_on_is_the_same_store_or_none_and_never_a_secret() {
    for whole in ["file:/a%20b?network=yes", "redis://h1,h2/3?password_file=/p&key=/k", "postgres://app@h/db"] {
        assert_eq!(StoreUrl::passed_on(whole), whole);
    }
    for secret in [
        "redis://:hunter2@h:1/3",
        "rediss://bob:hunter2@h:1/3?ca=/c",
        "redis://h:1/3?Key%5FPassword=hunter2",
        "redis://h:1/3?moving_to=postgres://bob:hunter2@h/db",
    ] {
        let passed_on = StoreUrl::passed_on(secret);
        assert!(passed_on.starts_with("withheld:redis") && passed_on.ends_with("://h:1/3"), "{passed_on}");
        let refused = StoreUrl::parse(&passed_on).unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::Misconfigured);
        assert!(refused.to_string().contains("redis") && refused.to_string().contains("password_file"), "{refused}");
        assert_eq!(StoreUrl::passed_on(&passed_on), "withheld:", "not even what looks like a store");
    }
    assert_eq!(StoreUrl::passed_on("hunter2"), "withheld:");
}

#[test]
fn a_secret_behind_a_wrong_separator_is_neither_shown_nor_passed_on() {
    let from_server = || invalid("the role bob?password=hunter2 does not exist");
    for separator in ["?", ";", ",", " ", "; "] {
        let text = format!("postgres://h/db?user=bob{separator}password=hunter2");
        assert_eq!(StoreUrl::passed_on(&text), "withheld:postgres://h/db");
        let shown = StoreUrl::parse(&text).unwrap().redact(from_server()).to_string();
        assert!(!shown.contains("hunter2") && shown.contains("`&` before the others"), "{shown}");
    }
    for right in ["options=-c password_encryption=md5", "password=a?token=b", "moving_to=redis://h?password=a"] {
        let url = StoreUrl::parse(&format!("postgres://h/db?{right}")).unwrap();
        assert_eq!(url.redact(from_server()).to_string(), from_server().to_string(), "{right}");
    }
}

#[test]
fn a_wrong_url_of_another_store_is_not_passed_on() {
    for other in ["moving_from=sentinel://h?master_name=main?password=hunter2", "moving_to=redis://bob:hunter2/x@h"] {
        assert_eq!(StoreUrl::passed_on(&format!("postgres://h/db?{other}")), "withheld:postgres://h/db");
    }
}

#[test]
fn a_secret_in_an_option_that_messages_show_is_refused() {
    for start in ["sentinel://h?master_name=main", "redis://h?redis_sentinel=main", "redis:?socket=/run/redis"] {
        assert!(StoreUrl::parse(&format!("{start}&password=hunter2")).is_ok(), "{start}");
        for option in ["?password", ";password", "?auth"] {
            let text = format!("{start}{option}=hunter2");
            assert_eq!(StoreUrl::passed_on(&text), "withheld:");
            let shown = StoreUrl::parse(&text).unwrap_err().to_string();
            assert!(!shown.contains("hunter2") && shown.contains("`&` before the others"), "{shown}");
        }
    }
}

#[test]
fn time_spans_are_read_with_their_units() {
    for (text, millis) in [("0", 0), ("150ms", 150), ("1.5s", 1500), ("1m30s", 90_000), ("2h", 7_200_000)] {
        assert_eq!(parse_span(text), Some(Duration::from_millis(millis)), "{text}");
    }
    for bad in ["", "5", "s", "-1s", "1.2.3s", "1x", "1e9s", "999999999999999999999d"] {
        assert_eq!(parse_span(bad), None, "{bad}");
    }
}

#[test]
fn a_login_without_a_host_is_not_shown() {
    assert_eq!(StoreUrl::parse("postgres://app:tulip77/shop").unwrap().to_string(), "postgres://…/shop");
    assert_eq!(StoreUrl::parse("etcd://[::1]:2379,b").unwrap().to_string(), "etcd://[::1]:2379,b");
}
