//! Reads settings from a YAML or TOML file. The file extension selects the format.

use std::fs;
use std::io::{self, Read};
use std::path::Path;

use clusterkit::http::nearest;

use super::ConfigError;
use super::layer::Layer;

/// Maximum size of a configuration file, in bytes: far more than all settings need.
const FILE_BYTES_MAX: u64 = 1024 * 1024;
/// Maximum length of the part of an invalid line that an error message shows, in characters.
const SHOWN_CHARS_MAX: usize = 60;

/// Reads the settings in the file at `path`.
pub(super) fn read(path: &Path) -> Result<Layer, ConfigError> {
    let parse = match path.extension().and_then(|extension| extension.to_str()) {
        Some("yaml" | "yml") => parse_yaml,
        Some("toml") => parse_toml,
        _ => return Err(ConfigError::FileKind { file: path.to_owned() }),
    };
    let text = text(path).map_err(|source| ConfigError::Unreadable { file: path.to_owned(), source })?;
    let layer = parse(&text).map_err(|(line, message)| invalid(path, &text, line, message))?;
    if layer.cluster.as_ref().is_some_and(|cluster| cluster.enabled == Some(false)) {
        return Err(ConfigError::ClusterDisabled { file: path.to_owned() });
    }
    Ok(layer.unfolded())
}

fn text(path: &Path) -> io::Result<String> {
    let mut text = String::new();
    let length = fs::File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_string(&mut text)?;
    if length as u64 > FILE_BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, "the file is larger than 1 MiB"));
    }
    Ok(text)
}

/// Parses a file. An error is the number of the line and the message of the parser.
pub(crate) fn parse_yaml(text: &str) -> Result<Layer, (u64, String)> {
    // Templates often quote numbers and booleans.
    let options = serde_saphyr::options! { coerce_quoted_scalars: true };
    // The parser returns null for a file that is empty or has only comments.
    let parsed = serde_saphyr::from_str_with_options::<Option<Layer>>(text, options);
    parsed.map(Option::unwrap_or_default).map_err(|error| {
        let line = error.location().map_or(0, |location| location.line());
        // Cut off the location, which is shown before the message, and advice for programmers.
        let message = error.without_snippet().to_string();
        let end = [" (defined at ", " at line ", ", set DuplicateKeyPolicy", "; use from_str_multiple"]
            .iter()
            .filter_map(|tail| message.find(tail))
            .min();
        (line, one_line(&message[..end.unwrap_or(message.len())]))
    })
}

/// Parses a file as [`parse_yaml`] does.
pub(crate) fn parse_toml(text: &str) -> Result<Layer, (u64, String)> {
    toml::from_str(text).map_err(|error| {
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        (before.matches('\n').count() as u64 + 1, one_line(error.message()))
    })
}

fn one_line(message: &str) -> String {
    message.lines().map(str::trim).filter(|line| !line.is_empty()).collect::<Vec<_>>().join("; ")
}

fn invalid(path: &Path, text: &str, line: u64, message: String) -> ConfigError {
    let file = path.to_owned();
    if let Some((key, nearest)) = unknown_key(&message) {
        return ConfigError::UnknownKey { file, line, key, nearest };
    }
    let index = usize::try_from(line.saturating_sub(1)).unwrap_or(usize::MAX);
    let shown = text.lines().nth(index).unwrap_or_default().trim().chars().take(SHOWN_CHARS_MAX).collect();
    // The parsers name the types of Rust, and the YAML parser calls every value a string.
    let message = ["invalid u32", "invalid u64", "expected u32", "expected usize"]
        .into_iter()
        .fold(message, |message, part| message.replace(part, "expected a small positive whole number"))
        .replace("expected string scalar", "expected a single value");
    ConfigError::Malformed { file, line, shown, message }
}

/// Returns the key in serde's "unknown field" message, and the most similar valid key.
fn unknown_key(message: &str) -> Option<(String, Option<String>)> {
    let (key, rest) = message.strip_prefix("unknown field `")?.split_once('`')?;
    let is_name = |c: char| c.is_ascii_lowercase() || c == '_';
    let known =
        rest.split(|c| !is_name(c)).filter(|word| !matches!(*word, "" | "expected" | "one" | "of" | "or"));
    Some((key.to_owned(), nearest(key, known).map(str::to_owned)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(extension: &str, text: &str) -> String {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join(format!("node.{extension}"));
        fs::write(&path, text).expect("written");
        let error = read(&path).expect_err("refused").to_string();
        error.replace(&*dir.path().to_string_lossy(), "")
    }

    fn layer(extension: &str, text: &str) -> Layer {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join(format!("node.{extension}"));
        fs::write(&path, text).expect("written");
        read(&path).expect("valid")
    }

    #[test]
    fn the_error_for_two_yaml_documents_has_no_advice_for_programmers() {
        let (_, message) = parse_yaml("zone: a\n---\nzone: b\n").expect_err("two documents");
        assert_eq!(message, "multiple YAML documents detected");
    }

    #[test]
    fn yaml_and_toml_give_the_same_settings() {
        let yaml = layer(
            "yaml",
            "node_id: node-1\nseeds: [\"a:1\", \"b:2\"]\nexpect: 3\nheartbeat: 100ms\nkey_hash: xxh3-64\nstrategy: round-robin\nrole: learner\nno_data: true\nmetadata: {rack: r1}\n",
        );
        let toml = layer(
            "toml",
            "node_id = 'node-1'\nseeds = ['a:1', 'b:2']\nexpect = 3\nheartbeat = '100ms'\nkey_hash = 'xxh3-64'\nstrategy = 'round-robin'\nrole = 'learner'\nno_data = true\nmetadata = {rack = 'r1'}\n",
        );
        assert_eq!(yaml, toml);
        assert_eq!(yaml.expect, Some(3));
        assert_eq!(yaml.metadata, [("rack".to_owned(), "r1".to_owned())]);
    }

    #[test]
    fn an_empty_file_is_valid_and_sets_nothing() {
        assert_eq!(layer("yaml", ""), Layer::default());
        assert_eq!(layer("yaml", "# nothing\n"), Layer::default());
        assert_eq!(layer("toml", ""), Layer::default());
    }

    #[test]
    fn a_list_or_map_without_items_is_empty() {
        for text in
            ["seeds:\n# - a:1\n", "allowed_hosts: null\n", "metadata:\n", "cluster:\n  seed_nodes: ~\n"]
        {
            assert_eq!(layer("yaml", text), Layer::default(), "{text}");
        }
    }

    #[test]
    fn numbers_and_booleans_may_be_quoted() {
        assert_eq!(
            layer("yaml", "expect: \"3\"\nno_data: 'true'\n"),
            layer("yaml", "expect: 3\nno_data: true\n")
        );
    }

    #[test]
    fn the_error_for_an_alias_is_a_whole_sentence() {
        let (line, message) = parse_yaml("zone: &a x\nexpect: *a\n").expect_err("not a number");
        assert_eq!((line, &*message), (2, "invalid u32"));
    }

    #[test]
    fn the_nested_form_gives_the_same_settings() {
        let nested = layer(
            "yaml",
            "cluster:\n  enabled: true\n  node_id: node2\n  raft_addr: \":7001\"\n  bootstrap: false\n  seed_nodes:\n    - \"localhost:8080\"\n  replication: 3\nserver:\n  http_addr: \":8081\"\n  grpc_addr: \":9091\"\nstorage:\n  data_dir: ./data-node2\n",
        );
        let flat = layer(
            "yaml",
            "node_id: node2\nlisten: \":7001\"\nseeds: [\"localhost:8080\"]\nreplication_factor: 3\nhttp_addr: \":8081\"\ngrpc_addr: \":9091\"\ndata_dir: ./data-node2\n",
        );
        assert_eq!(nested, flat);
        assert_eq!(layer("yaml", "cluster:\n  bootstrap: true\n").bootstrap, Some(true));
        assert_eq!(
            layer("yaml", "zone: a\nnode_id: flat\ncluster: {node_id: nested}\n").node_id.as_deref(),
            Some("flat")
        );
    }

    #[test]
    fn an_unknown_key_is_reported_with_its_line_and_a_similar_key() {
        let check = |extension: &str, text: &str, expect: &str| assert_eq!(error(extension, text), expect);
        check(
            "yaml",
            "zone: a\nnode-id: b\n",
            "/node.yaml:2: unknown key \"node-id\"; did you mean \"node_id\"?",
        );
        check(
            "yaml",
            "zone: a\nseed: [\"a:1\"]\n",
            "/node.yaml:2: unknown key \"seed\"; did you mean \"seeds\"?",
        );
        check(
            "yaml",
            "cluster:\n  seed_node: []\n",
            "/node.yaml:2: unknown key \"seed_node\"; did you mean \"seed_nodes\"?",
        );
        check(
            "yaml",
            "server:\n  httpaddr: \"a:1\"\n",
            "/node.yaml:2: unknown key \"httpaddr\"; did you mean \"http_addr\"?",
        );
        check(
            "toml",
            "zone = 'a'\nseed = ['a:1']\n",
            "/node.toml:2: unknown key \"seed\"; did you mean \"seeds\"?",
        );
        check(
            "toml",
            "[storage]\ndir = 'a'\n",
            "/node.toml:2: unknown key \"dir\"; docs/configuration.md lists all settings",
        );
        check(
            "yaml",
            "zebra: 1\n",
            "/node.yaml:1: unknown key \"zebra\"; docs/configuration.md lists all settings",
        );
    }

    #[test]
    fn an_invalid_file_is_reported_in_one_line() {
        let check = |extension: &str, text: &str, place: &str| {
            let error = error(extension, text);
            assert!(error.starts_with(place), "{error}");
            assert_eq!(error.lines().count(), 1, "{error}");
        };
        check("yaml", "node_id: a\nexpect: three\n", "/node.yaml:2: expected a small positive");
        check("yaml", "node_id: [a\n", "/node.yaml:");
        check("yaml", "zone: a\nzone: b\n", "/node.yaml:2: ");
        check("yaml", "heartbeat: 200\n", "/node.yaml:1: ");
        check("yaml", "key_hash: sha1\n", "/node.yaml:1: ");
        check("toml", "zone = 'a'\nexpect = 'three'\n", "/node.toml:2: ");
        check("toml", "zone = \n", "/node.toml:1: ");
        check("toml", "heartbeat = 200\n", "/node.toml:1: ");
        check("ini", "zone = a", "/node.ini: ");
        check("yaml", "cluster:\n  enabled: false\n", "/node.yaml: ");
    }

    #[test]
    fn a_missing_file_is_reported_with_its_name() {
        let error = read(Path::new("no-such-file.yaml")).expect_err("missing").to_string();
        assert!(error.starts_with("cannot read no-such-file.yaml: "), "{error}");
    }
}
