//! Checks the `console` blocks of the documentation.
//!
//! The commands of a block that follows the line `<!-- run -->` are run against a cluster, in the order of the page. They must
//! succeed, and print the lines that the block shows; `...` stands for any text. Of all other commands of `clusterkit`, only the
//! syntax is checked.

use std::collections::BTreeMap;
use std::env;
use std::process::Command;

use crate::nodes;
use crate::steps::StepError;
use crate::tools::Workspace;

const RUN_MARK: &str = "<!-- run -->";
/// The address of the first node in all samples.
const SAMPLE_ADDR: &str = "127.0.0.1:8080";

/// A command, with the output that the page shows.
#[derive(Debug, PartialEq, Eq)]
struct Snippet {
    command: String,
    output: Vec<String>,
    is_run: bool,
}

/// Checks the commands of all pages, and returns the problems.
pub(super) fn check(
    workspace: &Workspace,
    pages: &BTreeMap<String, String>,
) -> Result<Vec<String>, StepError> {
    let dir = workspace.empty_dir("snippets")?;
    let nodes = nodes::start(&workspace.server, &dir, 64, nodes::CHECK_OPTIONS)?;
    let addr = nodes[0].public.to_string();
    let programs = workspace.server.parent().unwrap_or(&dir).display();
    let path = format!("{programs}:{}", env::var("PATH").unwrap_or_default());
    let shell = |line: &str| {
        let mut shell = Command::new("bash");
        shell.args(["-o", "pipefail", "-c", &line.replace(SAMPLE_ADDR, &addr)]).current_dir(&dir);
        shell.env_clear().env("PATH", &path).env("HOME", &dir).env("CK_URL", &addr).output()
    };
    shell("clusterkit status --wait healthy")?;

    let (mut problems, mut run_count, mut parsed_count) = (Vec::new(), 0, 0);
    for (page, text) in pages {
        for Snippet { command, output, is_run } in snippets(text) {
            let Some(line) = (if is_run { Some(command.clone()) } else { syntax_check(&command) }) else {
                continue;
            };
            *if is_run { &mut run_count } else { &mut parsed_count } += 1;
            let done = shell(&line)?;
            let printed = String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned();
            let is_printed = |expected: &String| printed.lines().any(|line| matches(expected, line));
            if !done.status.success() || is_run && !output.iter().all(is_printed) {
                problems
                    .push(format!("{page}: {command}\nended with {}, and printed:\n{printed}", done.status));
            }
        }
    }
    println!("ran {run_count} commands of the documentation, and checked the syntax of {parsed_count} more");
    Ok(problems)
}

fn snippets(text: &str) -> Vec<Snippet> {
    let (mut snippets, mut previous) = (Vec::<Snippet>::new(), "");
    let mut lines = text.lines().map(str::trim);
    while let Some(line) = lines.next() {
        if line == "```console" {
            let (first, is_run) = (snippets.len(), previous == RUN_MARK);
            for line in lines.by_ref().take_while(|line| *line != "```") {
                match (line.strip_prefix("$ "), snippets[first..].last_mut()) {
                    (Some(command), _) => {
                        snippets.push(Snippet { command: command.to_owned(), output: Vec::new(), is_run });
                    }
                    (None, Some(last)) if last.command.ends_with('\\') => {
                        last.command += &format!("\n{line}");
                    }
                    (None, Some(last)) if !line.is_empty() => last.output.push(line.to_owned()),
                    (None, _) => {}
                }
            }
        }
        previous = line;
    }
    snippets
}

/// Returns a line that makes `clusterkit` parse the arguments of a command, and then print its help.
fn syntax_check(command: &str) -> Option<String> {
    let arguments =
        ["clusterkit ", "cargo run --release -- "].iter().find_map(|start| command.strip_prefix(start))?;
    let end =
        [" #", " |", " &", " >", " <", " -- "].iter().filter_map(|operator| arguments.find(operator)).min();
    Some(format!("clusterkit {} --help", &arguments[..end.unwrap_or(arguments.len())]))
}

/// Compares a line of output with the line of a page. Amounts of white space don't count.
fn matches(expected: &str, line: &str) -> bool {
    let [expected, line] = [expected, line].map(|text| text.split_whitespace().collect::<Vec<_>>().join(" "));
    let mut parts = expected.split("...");
    let start = line.strip_prefix(parts.next().unwrap_or_default());
    let rest = parts.fold(start, |rest, part| Some(rest?.split_once(part)?.1));
    rest.is_some_and(|rest| rest.is_empty() || expected.ends_with("..."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_marked_blocks_are_run() {
        let text = "<!-- run -->\n```console\n$ a \\\n  b\nout\n```\n\n```console\n$ c\n```\n";
        let snippet = |command: &str, output: Vec<String>, is_run| Snippet {
            command: command.to_owned(),
            output,
            is_run,
        };
        assert_eq!(
            snippets(text),
            [snippet("a \\\nb", vec!["out".to_owned()], true), snippet("c", Vec::new(), false)]
        );
    }

    #[test]
    fn dots_match_any_text() {
        let check = |expected, line, expect| assert_eq!(matches(expected, line), expect, "{expected} {line}");
        check("a  b", "a b", true);
        check("a", "a b", false);
        check("... is set, at version ...", "k is set, at version 7", true);
        check("... is set", "k is removed", false);
    }
}
