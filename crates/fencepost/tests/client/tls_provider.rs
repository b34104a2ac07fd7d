//! A program keeps its own choice of a provider for rustls, and one that has chosen none gets the fallback.

#[cfg(debug_assertions)]
mod fallback;

use std::process::Command;

/// The features of rustls in a program that has these features of `fencepost`.
fn features_of_rustls(features: &str) -> String {
    let output = Command::new(env!("CARGO"))
        .args("tree --locked -p fencepost -e normal --prefix none --format".split(' '))
        .args(["{p} {f}", "--features", features])
        .env("CARGO_RESOLVER_FEATURE_UNIFICATION", "selected") // another value can add the features of the whole workspace
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().lines().find(|line| line.starts_with("rustls v")).unwrap().to_owned()
}

/// With both `ring` and `aws_lc_rs`, the program's own `ClientConfig::builder()` panics.
#[test]
fn only_its_own_feature_enables_a_provider_of_rustls() {
    let (_, table) = include_str!("../../Cargo.toml").split_once("[features]").unwrap();
    let lines = table.lines().take_while(|line| !line.starts_with('['));
    let features = lines.filter_map(|line| Some(line.split_once(" = [")?.0));
    let others: Vec<_> = features.filter(|feature| !["ring", "aws-lc-rs"].contains(feature)).collect();
    for (features, expected) in
        [(&*others.join(","), [false, false]), ("ring", [true, false]), ("aws-lc-rs", [false, true])]
    {
        let rustls = features_of_rustls(features);
        assert_eq!([rustls.contains("ring"), rustls.contains("aws")], expected, "{features}: {rustls}");
    }
}
