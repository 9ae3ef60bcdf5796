//! Builds the documentation site with mdBook, and checks its links and its commands.
//!
//! The pages are the Markdown files that `docs/SUMMARY.md` lists. They stay readable in the repository, so their links are
//! rewritten for the site: to another page, or else to the file in the repository.

mod snippets;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use crate::steps::{StepError, run_command};
use crate::tools::Workspace;

const SUMMARY: &str = "docs/SUMMARY.md";
const IMAGES: &str = "docs/images/";
const REPOSITORY_FILES: &str = concat!(env!("CARGO_PKG_REPOSITORY"), "/blob/main/");

/// Builds the site in `site/book` of the target directory, and checks it.
pub fn run(workspace: &Workspace) -> Result<(), StepError> {
    let (root, site) = (&workspace.root, workspace.empty_dir("site")?);
    let mut pages = BTreeMap::new();
    let mut paths = vec![SUMMARY.to_owned()];
    rewrite_links(&fs::read_to_string(root.join(SUMMARY))?, |target| {
        paths.push(resolve(SUMMARY, target));
        String::new()
    });
    for path in paths {
        pages.insert(path.clone(), fs::read_to_string(root.join(path))?);
    }

    let mut problems = Vec::new();
    for entry in fs::read_dir(root.join("docs"))? {
        let path = format!("docs/{}", entry?.file_name().to_string_lossy());
        if path.ends_with(".md") && !pages.contains_key(&path) {
            problems.push(format!("{path} is missing in {SUMMARY}"));
        }
    }
    problems.extend(write_sources(root, &pages, &site)?);
    problems.extend(snippets::check(workspace, &pages)?);
    StepError::unless_empty(problems)?;

    run_command(Command::new(workspace.tool("mdbook")?).arg("build").arg(&site))?;
    StepError::unless_empty(broken_anchors(&site.join("book"), &pages)?)?;
    println!("the site has {} pages; open {}", pages.len() - 1, site.join("book/index.html").display());
    Ok(())
}

/// Writes the input of mdBook. Returns the links to files that don't exist.
fn write_sources(
    root: &Path,
    pages: &BTreeMap<String, String>,
    site: &Path,
) -> Result<Vec<String>, StepError> {
    let sources = site.join("src");
    fs::create_dir_all(sources.join("images"))?;
    fs::copy(root.join("docs/book.toml"), site.join("book.toml"))?;
    for image in fs::read_dir(root.join(IMAGES))? {
        let image = image?;
        fs::copy(image.path(), sources.join("images").join(image.file_name()))?;
    }
    let mut problems = Vec::new();
    for (page, text) in pages {
        let rewritten = rewrite_links(text, |target| {
            if target.starts_with('#') || target.contains("://") {
                return target.to_owned();
            }
            let (file, anchor) = target.split_at(target.find('#').unwrap_or(target.len()));
            let path = resolve(page, file);
            if !root.join(&path).exists() {
                problems.push(format!("{page}: the link to {target} is broken"));
            }
            match pages.contains_key(&path) || path.starts_with(IMAGES) {
                true => site_name(&path) + anchor,
                false => format!("{REPOSITORY_FILES}{path}{anchor}"),
            }
        });
        fs::write(sources.join(site_name(page)), rewritten)?;
    }
    Ok(problems)
}

/// Returns the links between pages whose heading doesn't exist.
fn broken_anchors(book: &Path, pages: &BTreeMap<String, String>) -> Result<Vec<String>, StepError> {
    let mut html = BTreeMap::new();
    for page in pages.keys().filter(|page| *page != SUMMARY) {
        let name = site_name(page).replace(".md", ".html");
        html.insert(name.clone(), (page, fs::read_to_string(book.join(name))?));
    }
    let mut problems = Vec::new();
    for (name, (page, text)) in &html {
        let links =
            text.split("<a href=\"").skip(1).filter_map(|rest| rest.split('"').next()?.split_once('#'));
        for (file, anchor) in links {
            let linked = html.get(if file.is_empty() { name.as_str() } else { file });
            if linked.is_some_and(|(_, linked)| !linked.contains(&format!("id=\"{anchor}\""))) {
                problems.push(format!("{page}: there is no heading {file}#{anchor}"));
            }
        }
    }
    Ok(problems)
}

/// Replaces the target of each link outside of code blocks.
fn rewrite_links(text: &str, mut replace: impl FnMut(&str) -> String) -> String {
    let (mut rewritten, mut is_code) = (String::new(), false);
    for mut line in text.split_inclusive('\n') {
        is_code ^= line.trim_start().starts_with("```");
        while let Some((before, rest)) = line.split_once("](").filter(|_| !is_code)
            && let Some((target, after)) = rest.split_once(')')
        {
            rewritten += &format!("{before}]({})", replace(target));
            line = after;
        }
        rewritten += line;
    }
    rewritten
}

/// Returns the path in the repository to which a link of `page` leads.
fn resolve(page: &str, target: &str) -> String {
    let mut parts: Vec<_> = page.split('/').collect();
    parts.pop();
    for part in target.split('/') {
        match part {
            ".." => drop(parts.pop()),
            "." | "" => {}
            _ => parts.push(part),
        }
    }
    parts.join("/")
}

/// Returns the name of a file in the site, whose pages are all in one directory.
fn site_name(path: &str) -> String {
    match path.strip_prefix("docs/") {
        Some(name) => name.to_owned(),
        None if path.contains('/') => path.replace("/README", "").replace('/', "-"),
        None => format!("project-{}", path.to_lowercase()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_are_resolved_outside_of_code() {
        let text = "[a](../../docs/sdk.md) and [b](doc.go)\n```go\nf[T](x)\n```\n";
        let rewritten = rewrite_links(text, |target| site_name(&resolve("clients/go/README.md", target)));
        assert_eq!(rewritten, "[a](sdk.md) and [b](clients-go-doc.go)\n```go\nf[T](x)\n```\n");
    }
}
