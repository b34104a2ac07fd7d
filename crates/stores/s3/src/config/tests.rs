//! These tests only parse. They have no runtime and no client, so they cannot send a request.

use fencepost_core::url::parse_span;

use super::*;

fn read(url: &str, variables: &[(&str, &str)]) -> Result<Config, Error> {
    let env = |name: &str| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned());
    Config::read(StoreUrl::parse(url).unwrap(), &env)
}

#[test]
fn missing_keys_do_not_select_the_instances_identity() {
    for url in ["s3://b", "az://b?account=a"] {
        let error = read(url, &[("AWS_ACCESS_KEY_ID", "half")]).unwrap_err().to_string();
        assert!(error.contains("no credentials") && error.contains("identity=instance"), "{error}");
    }
}

#[test]
fn the_url_comes_before_the_environment() {
    let region = ("AWS_REGION", "eu-west-1");
    let preset = ("AWS_ENDPOINT_URL", "http://127.0.0.1:1/");
    for (url, variable, expected) in [
        ("s3://b/p?", region, "https://b.s3.eu-west-1.amazonaws.com"),
        ("s3://b.c?region=us-west-2", region, "https://s3.us-west-2.amazonaws.com/b.c"),
        ("s3://b?region=cn-north-1", region, "https://b.s3.cn-north-1.amazonaws.com.cn"),
        ("s3://b?", preset, "http://127.0.0.1:1/b"),
        ("s3://b?endpoint=https://LOCALHOST:443", preset, "https://localhost/b"),
        ("az://b?account=a", preset, "https://a.blob.core.windows.net/b"),
    ] {
        let config = read(&format!("{url}&credentials=a:hunter2"), &[variable]).unwrap();
        assert_eq!(config.bucket_url, expected);
        assert!(!format!("{config:?}").contains("hunter2"));
    }
}

#[test]
fn invalid_settings_are_refused_without_showing_a_secret() {
    for url in [
        "s3:?",
        "s3://a,b?",
        "s3://localhost:9000/b?",
        "s3://a:hunter2@b?",
        "s3://b/x/../y?",
        "s3://b?region=x/y",
        "s3://b?endpoint=",
        "s3://b?endpoint=localhost:9000",
        "s3://b?endpoint=http://a:hunter2@localhost",
        "s3://b?endpoint=http://localhost&ca=/x",
        "s3://b?identity=instance",
        "s3://b?poll_interval=0",
        "s3://b?profile=x",
        "s3://b?sse=yes",
        "s3://b?sse=AES256&sse_kms_key_id=k",
        "s3://b?sse_kms_key_id=a%0Ab",
        "az://b?account=a&sse=AES256",
        "az://b?",
    ] {
        let error = read(&format!("{url}&credentials=a:hunter2"), &[]).expect_err(url).to_string();
        assert!(!error.contains("hunter2"), "{error}");
    }
}

#[test]
fn profiles_are_read_as_the_aws_command_reads_them() {
    let home = tempfile::tempdir().unwrap();
    std::fs::create_dir(home.path().join(".aws")).unwrap();
    let credentials = "# keys\r\n[default]\r\naws_access_key_id=one\r\nAWS_SECRET_ACCESS_KEY = hunter2=\r\n\
                       [role]\naws_access_key_id = a\naws_secret_access_key = hunter2\n[half]\naws_access_key_id = a";
    let config = "[default]\nregion = eu-west-1\ns3 =\n  region = nested\n\
                  [profile \"my own\"] ; local\n  aws_access_key_id = two\n  aws_secret_access_key = hunter2\n  \
                  aws_session_token = t\n  services = local\n[services local]\ns3 =\n  endpoint_url = http://localhost:1\n\
                  [profile process]\ncredential_process = '/my keys' --pass hunter2\nendpoint_url = http://localhost:2\n\
                  [profile role]\nrole_arn = x\n[profile sso]\nsso_account_id = 1";
    std::fs::write(home.path().join(".aws/credentials"), credentials).unwrap();
    std::fs::write(home.path().join(".aws/config"), config).unwrap();

    let outcome = |options: &str, variables: &[(&str, &str)]| {
        let variables = [&[("HOME", home.path().to_str().unwrap())], variables].concat();
        let config = read(&format!("s3://b?{options}"), &variables).map_err(|error| error.to_string());
        assert!(!format!("{config:?}").contains("hunter2"));
        config.map(|config| {
            let keys = config.secret.as_ref().and_then(|secret| secret.initial());
            format!("{} {}", config.bucket_url, keys.unwrap_or(format!("{:?}", config.login)).replace('\n', ":"))
        })
    };
    let keys = [("AWS_ACCESS_KEY_ID", "env"), ("AWS_SECRET_ACCESS_KEY", "k"), ("AWS_PROFILE", "my own")];
    let single = format!("credentials_file={}/.aws/credentials", home.path().display());

    for (options, variables, expected) in [
        ("", &[][..], "https://b.s3.eu-west-1.amazonaws.com one:hunter2=:"),
        ("", &[("AWS_REGION", "x")], "https://b.s3.x.amazonaws.com one:hunter2=:"),
        ("", &keys[2..], "http://localhost:1/b two:hunter2:t"),
        ("", &keys, "https://b.s3.us-east-1.amazonaws.com env:k:"),
        ("profile=process", &keys, r#"http://localhost:2/b Process(Process("/my keys"))"#),
        (&single, &[], "https://b.s3.us-east-1.amazonaws.com one:hunter2=:"),
    ] {
        assert_eq!(outcome(options, variables).as_deref(), Ok(expected));
    }

    for (options, variables, words) in [
        ("profile=role", &[][..], "`role_arn`"),
        ("profile=sso", &[], "credential_process = aws configure export-credentials --profile sso"),
        ("profile=half", &[], "lacks `aws_secret_access_key`"),
        ("profile=absent", &[], r#"no credentials in the AWS profile "absent""#),
        ("", &[("AWS_SHARED_CREDENTIALS_FILE", "~/absent")], "no credentials for S3"),
        ("", &[("AWS_CONFIG_FILE", "/dev/zero")], "limit of 1 MiB"),
        ("", &[("AWS_CONFIG_FILE", "src/lib.rs")], "line 1 of the AWS config file"),
    ] {
        let error = outcome(options, variables).unwrap_err();
        assert!(error.contains(words), "{error}");
    }
}

#[test]
fn the_page_has_each_setting_and_its_default() {
    let page = std::fs::read_to_string("../../../docs/stores/s3.md").unwrap();
    let stated = |option| {
        let row = page.lines().find(|line| line.starts_with(&format!("| `{option}` |"))).expect(option);
        parse_span(row.split('|').nth(3).unwrap().trim())
    };
    let config = read("s3://b?credentials=a:b", &[]).unwrap();
    let spans: Vec<_> =
        OPTIONS.split(", ").chain(S3_OPTIONS.split(", ")).chain(["account"]).filter_map(stated).collect();
    assert_eq!(spans, [config.poll_interval, config.clock_skew, config.timeout]);
}
