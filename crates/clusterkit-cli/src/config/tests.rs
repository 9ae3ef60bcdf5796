use std::assert_matches;
use std::fs;

use super::*;

fn options(node_id: &str) -> Layer {
    Layer { node_id: Some(node_id.to_owned()), ..Layer::default() }
}

fn nothing(_: &str) -> Option<String> {
    None
}

fn error(options: Layer) -> String {
    resolve(options, None, nothing).expect_err("refused").to_string()
}

#[test]
fn the_defaults_listen_only_on_this_machine() {
    let config = resolve(options("a"), None, nothing).expect("valid");
    assert_eq!(config.http_addr, "127.0.0.1:8080");
    assert_eq!(config.listen, "127.0.0.1:7000");
    assert_eq!(config.data_dir, PathBuf::from("./clusterkit-data"));
    assert_eq!(config.expect, None);
    assert_eq!(config.controller, ControllerConfig::default());
    assert_eq!((config.shutdown_delay, config.grace), (Duration::from_secs(5), Duration::from_secs(30)));
    assert_eq!(config.sources.to_string(), "defaults < options");
}

#[test]
fn an_invalid_node_id_names_the_places_that_can_set_it() {
    assert_eq!(
        error(options("")),
        "invalid node id \"\" in --node-id, CK_NODE_ID, NODE_ID or the --config file: the node id is empty; use a name such as node-1"
    );
}

#[test]
fn a_byte_order_mark_is_no_part_of_a_secret() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs::write(&file, "\u{feff}secret\r\n").expect("written");
    assert_eq!(read_secret(Some(file.path()), None).expect("read").as_deref(), Some("secret"));
}

#[test]
fn the_segment_size_must_be_between_8_and_64_mib() {
    let is_accepted = |size: &str| {
        let options = Layer { segment_size: Some(size.parse().expect("a size")), ..options("a") };
        !matches!(resolve(options, None, nothing), Err(ConfigError::SegmentSize))
    };
    assert_eq!(["7MiB", "8MiB", "64MiB", "65MiB"].map(is_accepted), [false, true, true, false]);
}

#[test]
fn a_size_below_its_minimum_is_refused() {
    let refusal = |memory: &str, rate: &str| {
        let options =
            Layer { request_memory: memory.parse().ok(), copy_rate: rate.parse().ok(), ..options("a") };
        resolve(options, None, nothing).err().map_or_default(|error| error.to_string())
    };
    assert_eq!(refusal("192MiB", "8MiB"), "");
    assert_eq!(refusal("191MiB", "8MiB"), "--request-memory is too small; use at least 192MiB");
    assert_eq!(refusal("192MiB", "7MiB"), "--copy-rate is too small; use at least 8MiB");
}

#[test]
fn a_setting_that_is_not_utf8_is_refused() {
    let check = |name: &str| environment::check([(name.to_owned(), String::from_utf8_lossy(b"\xff").into())]);
    assert_matches!(check("CK_DATA_DIR"), Err(ConfigError::Encoding { .. }));
    assert!(check("PWD").is_ok());
}

#[test]
fn the_number_of_shards_must_be_a_small_power_of_two() {
    let is_accepted = |shards| {
        let options = Layer { node_id: Some("a".to_owned()), shards: Some(shards), ..Layer::default() };
        !matches!(resolve(options, None, |_| None), Err(ConfigError::Shards { .. }))
    };
    assert_eq!([0, 1, 3, 4, 16, 32].map(is_accepted), [false, true, false, true, true, false]);
}

#[test]
fn a_join_token_in_the_environment_overrides_the_token_file_of_the_configuration_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("node.toml");
    fs::write(&file, "join_token_file = 'old.token'\n").expect("written");
    let reads_file = |token: &str| {
        let lookup = |name: &str| (name == "CK_JOIN_TOKEN").then(|| token.to_owned());
        resolve(options("a"), Some(&file), lookup).expect("valid").settings.join_token_file.is_some()
    };
    assert_eq!(["ckj_new", "", "\n"].map(reads_file), [false, true, true]);
}

#[test]
fn options_override_the_environment_which_overrides_the_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("node.toml");
    fs::write(&file, "node_id = 'file'\nzone = 'file'\nweight = 7\ncluster_name = 'file'\n")
        .expect("written");
    let lookup = |name: &str| match name {
        "CK_NODE_ID" => Some("environment".to_owned()),
        "CK_ZONE" => Some("environment".to_owned()),
        _ => None,
    };
    let config = resolve(options("options"), Some(&file), lookup).expect("valid");
    assert_eq!(config.node_id, "options");
    assert_eq!(config.settings.zone.as_deref(), Some("environment"));
    assert_eq!(config.settings.weight, Some(7));
    assert_eq!(config.listen, "127.0.0.1:7000");
    let sources = format!("defaults < {} < environment (CK_NODE_ID, CK_ZONE) < options", file.display());
    assert_eq!(config.sources.to_string(), sources);
}

#[test]
fn the_config_option_overrides_the_config_variable() {
    let dir = tempfile::tempdir().expect("a directory");
    let write = |name: &str| {
        let path = dir.path().join(format!("{name}.yaml"));
        fs::write(&path, format!("node_id: {name}\n")).expect("written");
        path
    };
    let (from_environment, from_option) = (write("environment"), write("option"));
    let lookup = |name: &str| (name == "CK_CONFIG").then(|| from_environment.display().to_string());
    let id = |file| resolve(Layer::default(), file, lookup).expect("valid").node_id;
    assert_eq!(id(None), "environment");
    assert_eq!(id(Some(&*from_option)), "option");
}

#[test]
fn a_node_needs_an_id() {
    assert_eq!(
        error(Layer::default()),
        "missing node id; set --node-id, CK_NODE_ID, or node_id in the --config file"
    );
}

#[test]
fn addresses_need_a_port() {
    let check = |layer: Layer, option: &str| {
        assert_eq!(error(layer), format!("invalid {option} \"bad\"; use host:port, as in 127.0.0.1:7000"));
    };
    let bad = || Some("bad".to_owned());
    check(Layer { http_addr: bad(), ..options("a") }, "--http-addr");
    check(Layer { grpc_addr: bad(), ..options("a") }, "--grpc-addr");
    check(Layer { listen: bad(), ..options("a") }, "--listen");
    check(Layer { advertise: bad(), ..options("a") }, "--advertise");
    check(Layer { advertise_http: bad(), ..options("a") }, "--advertise-http");
    check(Layer { seeds: vec!["127.0.0.1:1".to_owned(), "bad".to_owned()], ..options("a") }, "--seeds");
}

#[test]
fn incomplete_or_ignored_security_settings_are_refused() {
    let check = |layer: Layer, expect: &str| {
        let error = security(&layer).expect_err("refused").to_string();
        assert!(error.starts_with(expect), "{error}");
    };
    let file = || Some("a.pem".into());
    check(
        Layer { tls_cert: file(), tls_key: file(), ..options("a") },
        "--tls-cert, --tls-key or --tls-ca is missing",
    );
    check(Layer { public_key: file(), ..options("a") }, "--public-cert or --public-key is missing");
    check(
        Layer { insecure: Some(true), trust_local: Some(false), ..options("a") },
        "--insecure conflicts with",
    );
    assert!(
        security(&Layer { insecure: Some(true), ..options("a") }).is_ok_and(|security| security.is_none())
    );
    assert!(security(&options("a")).is_ok_and(|security| security.is_some()));
}

#[test]
fn advertised_addresses_and_seeds_may_be_on_other_machines() {
    let layer = Layer {
        advertise: Some("10.0.0.1:7000".to_owned()),
        advertise_http: Some("node-1.example:80".to_owned()),
        seeds: vec!["10.0.0.2:7000".to_owned()],
        ..options("a")
    };
    assert!(resolve(layer, None, nothing).is_ok());
}

#[test]
fn bootstrap_means_expect_one() {
    let check = |expect: Option<u32>, bootstrap: Option<bool>, wanted: Result<Option<u32>, ()>| {
        let layer = Layer { expect, bootstrap, ..options("a") };
        let found = resolve(layer, None, nothing).map(|config| config.expect).map_err(drop);
        assert_eq!(found, wanted, "{expect:?} {bootstrap:?}");
    };
    check(None, None, Ok(None));
    check(None, Some(true), Ok(Some(1)));
    check(None, Some(false), Ok(None));
    check(Some(1), Some(true), Ok(Some(1)));
    check(Some(3), Some(false), Ok(Some(3)));
    check(Some(3), Some(true), Err(()));
}

#[test]
fn detector_times_without_a_setting_are_derived() {
    let detector = |heartbeat: &str, dead_after: &str| {
        let span = |text: &str| Some(text.parse::<Span>().expect("valid"));
        controller(&Layer { heartbeat: span(heartbeat), dead_after: span(dead_after), ..Layer::default() })
            .map(|config| config.detector)
    };
    let default = member::Config::default();
    assert_eq!(detector("200ms", "1s").ok().as_ref(), Some(&default));
    let slow = detector("1s", "10s").expect("valid");
    assert_eq!((slow.suspect_after, slow.probe_timeout), (Duration::from_secs(3), default.probe_timeout));
    let fast = detector("50ms", "150ms").expect("valid");
    assert_eq!(
        (fast.suspect_after, fast.probe_timeout),
        (Duration::from_millis(100), Duration::from_millis(75))
    );
    assert!(detector("1s", "1s").is_err());
    assert!(detector("0s", "1s").is_err());
}

#[test]
fn the_documentation_lists_every_setting() {
    use clap::Args;
    let page = include_str!("../../../../docs/configuration.md");
    let command = Layer::augment_args(clap::Command::new("serve"));
    for option in command.get_arguments().filter_map(clap::Arg::get_long) {
        let row = format!("| `{}` | ", option.replace('-', "_"));
        assert!(page.contains(&row), "docs/configuration.md lacks {row:?}");
    }
}
