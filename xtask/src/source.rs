//! A parsed Rust file: its tokens, comments and functions, and which lines are tests.
//!
//! Rules about code check tokens, not text. So a forbidden word in a comment or a string is no violation, and
//! a call that spans several lines is found.

use std::ops::RangeInclusive;
use std::str::FromStr;

use proc_macro2::{Delimiter, LineColumn, TokenStream, TokenTree};
use syn::parse::Parser;
use syn::punctuated::Punctuated;
use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{Attribute, Item, Meta, Token};

/// A Rust file.
#[derive(Debug, Clone)]
pub struct Source {
    /// Path relative to the repository's root, separated by `/`.
    pub path: String,
    /// The file's text.
    pub text: String,
    /// The file's text with all code replaced by spaces. Only comments are left, on their original lines.
    pub comments: String,
    /// The tokens in order, with the delimiters of groups and without doc comments.
    pub tokens: Vec<SourceToken>,
    /// The functions and methods with a body, without tests and functions inside other functions.
    pub functions: Vec<Function>,
    /// The lines of items that are compiled only for tests.
    pub test_lines: Vec<RangeInclusive<usize>>,
    /// The names of the modules that the file declares only for tests.
    pub test_modules: Vec<String>,
    /// True if the whole file is compiled only for tests.
    pub is_test: bool,
}

impl Source {
    /// Parses `text`, the content of the file at `path`.
    pub fn parse(path: &str, text: &str) -> Result<Self, SourceError> {
        let tokens = TokenStream::from_str(text)
            .map_err(|error| SourceError::new(path, error.span().start(), error.to_string()))?;
        let file: syn::File = syn::parse2(tokens.clone())
            .map_err(|error| SourceError::new(path, error.span().start(), error.to_string()))?;
        let mut walker = Walker::default();
        walker.visit_file(&file);
        let mut scanner = Scanner::new(text);
        scanner.scan(tokens);
        Ok(Self {
            path: path.to_owned(),
            text: text.to_owned(),
            comments: String::from_utf8(scanner.comments).expect("tokens begin and end at characters"),
            tokens: scanner.tokens,
            functions: walker.functions,
            test_lines: walker.test_lines,
            test_modules: walker.test_modules,
            is_test: is_test_path(path) || is_test_only(&file.attrs),
        })
    }

    /// Returns true if `line`, counted from 1, is compiled only for tests.
    #[must_use]
    pub fn is_test_line(&self, line: usize) -> bool {
        self.is_test || self.test_lines.iter().any(|lines| lines.contains(&line))
    }

    /// Returns the number of lines that are not tests.
    #[must_use]
    pub fn line_count_without_tests(&self) -> usize {
        (1..=self.text.lines().count()).filter(|&line| !self.is_test_line(line)).count()
    }

    /// Returns the text of `line`, counted from 1.
    #[must_use]
    pub fn line(&self, line: usize) -> &str {
        self.text.lines().nth(line.saturating_sub(1)).unwrap_or_default()
    }

    /// Returns where the files of a module `name` declared in this file can be: its file, and its directory.
    fn module_places(&self, name: &str) -> [String; 2] {
        let folder = module_folder(&self.path);
        [format!("{folder}/{name}.rs"), format!("{folder}/{name}/")]
    }
}

/// Marks the files of modules that another file declares only for tests.
pub fn mark_test_modules(sources: &mut [Source]) {
    let places: Vec<String> = sources
        .iter()
        .flat_map(|source| source.test_modules.iter().flat_map(|name| source.module_places(name)))
        .collect();
    for source in sources {
        source.is_test |= places.iter().any(|place| source.path.starts_with(place));
    }
}

/// A token of a Rust file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceToken {
    /// The identifier, punctuation character, delimiter or whole literal.
    pub text: String,
    /// Line of the token, counted from 1.
    pub line: usize,
}

/// A function or method with a body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Function {
    /// Name of the function.
    pub name: String,
    /// Line of the signature, counted from 1.
    pub line: usize,
    /// Number of lines of the signature and the body.
    pub line_count: usize,
}

/// The file is not valid Rust.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{path}:{line}: {message}")]
pub struct SourceError {
    /// Path of the file.
    pub path: String,
    /// Line of the error, counted from 1.
    pub line: usize,
    /// The parser's message.
    pub message: String,
}

impl SourceError {
    fn new(path: &str, at: LineColumn, message: String) -> Self {
        Self { path: path.to_owned(), line: at.line, message }
    }
}

/// Returns true if items with these attributes are compiled only for tests.
#[must_use]
pub fn is_test_only(attributes: &[Attribute]) -> bool {
    attributes.iter().any(|attribute| match &attribute.meta {
        Meta::List(list) if list.path.is_ident("cfg") => {
            list.parse_args::<Meta>().is_ok_and(|condition| needs_test(&condition))
        }
        meta => meta.path().is_ident("test"),
    })
}

fn needs_test(condition: &Meta) -> bool {
    match condition {
        Meta::Path(path) => path.is_ident("test"),
        Meta::List(list) if list.path.is_ident("all") => conditions(&list.tokens).iter().any(needs_test),
        Meta::List(list) if list.path.is_ident("any") => conditions(&list.tokens).iter().all(needs_test),
        _ => false,
    }
}

fn conditions(tokens: &TokenStream) -> Vec<Meta> {
    let parser = Punctuated::<Meta, Token![,]>::parse_terminated;
    parser.parse2(tokens.clone()).map_or_default(|list| list.into_iter().collect())
}

/// Returns true if the name or the directory of `path` marks a test file.
fn is_test_path(path: &str) -> bool {
    let mut parts = path.rsplit('/');
    parts.next() == Some("tests.rs") || parts.any(|part| part == "tests")
}

/// Returns the directory of the modules that the file at `path` declares.
fn module_folder(path: &str) -> &str {
    let (folder, file) = path.rsplit_once('/').unwrap_or(("", path));
    match file {
        "lib.rs" | "main.rs" | "mod.rs" => folder,
        _ => path.strip_suffix(".rs").unwrap_or(path),
    }
}

/// Returns the attributes of an item of any kind.
#[must_use]
pub fn attributes(item: &Item) -> &[Attribute] {
    match item {
        Item::Const(item) => &item.attrs,
        Item::Enum(item) => &item.attrs,
        Item::ExternCrate(item) => &item.attrs,
        Item::Fn(item) => &item.attrs,
        Item::ForeignMod(item) => &item.attrs,
        Item::Impl(item) => &item.attrs,
        Item::Macro(item) => &item.attrs,
        Item::Mod(item) => &item.attrs,
        Item::Static(item) => &item.attrs,
        Item::Struct(item) => &item.attrs,
        Item::Trait(item) => &item.attrs,
        Item::TraitAlias(item) => &item.attrs,
        Item::Type(item) => &item.attrs,
        Item::Union(item) => &item.attrs,
        Item::Use(item) => &item.attrs,
        _ => &[],
    }
}

#[derive(Default)]
struct Walker {
    functions: Vec<Function>,
    test_lines: Vec<RangeInclusive<usize>>,
    test_modules: Vec<String>,
}

impl Walker {
    fn note_test(&mut self, item: &impl Spanned) {
        let span = item.span();
        self.test_lines.push(span.start().line..=span.end().line);
    }

    fn note_function(&mut self, signature: &syn::Signature, body: &syn::Block) {
        let line = signature.span().start().line;
        let line_count = body.span().end().line - line + 1;
        self.functions.push(Function { name: signature.ident.to_string(), line, line_count });
    }
}

impl<'ast> Visit<'ast> for Walker {
    fn visit_item(&mut self, item: &'ast Item) {
        if !is_test_only(attributes(item)) {
            return visit::visit_item(self, item);
        }
        self.note_test(item);
        if let Item::Mod(module) = item {
            self.test_modules.push(module.ident.to_string());
        }
    }

    fn visit_item_fn(&mut self, item: &'ast syn::ItemFn) {
        self.note_function(&item.sig, &item.block);
    }

    fn visit_impl_item_fn(&mut self, item: &'ast syn::ImplItemFn) {
        if is_test_only(&item.attrs) {
            self.note_test(item);
        } else {
            self.note_function(&item.sig, &item.block);
        }
    }

    fn visit_trait_item_fn(&mut self, item: &'ast syn::TraitItemFn) {
        if let Some(body) = &item.default {
            self.note_function(&item.sig, body);
        }
    }
}

/// Separates the tokens of a file from its comments.
struct Scanner<'a> {
    text: &'a str,
    /// Byte offset of each line. `Span::byte_range` is slow, because it keeps each offset in a tree.
    line_starts: Vec<usize>,
    tokens: Vec<SourceToken>,
    comments: Vec<u8>,
}

impl<'a> Scanner<'a> {
    fn new(text: &'a str) -> Self {
        let line_starts = [0].into_iter().chain(text.match_indices('\n').map(|(at, _)| at + 1)).collect();
        Self { text, line_starts, tokens: Vec::new(), comments: text.into() }
    }

    fn scan(&mut self, stream: TokenStream) {
        for tree in stream {
            let start = tree.span().start();
            // A doc comment consists of tokens too, but isn't code.
            if matches!(self.text.as_bytes()[self.offset(start)..], [b'/', b'/' | b'*', ..]) {
                continue;
            }
            match tree {
                TokenTree::Group(group) => {
                    let (open, close) = signs(group.delimiter());
                    self.push(open.to_owned(), start);
                    self.scan(group.stream());
                    self.push(close.to_owned(), group.span_close().start());
                }
                leaf => self.push(leaf.to_string(), start),
            }
        }
    }

    fn push(&mut self, text: String, start: LineColumn) {
        let offset = self.offset(start);
        for byte in &mut self.comments[offset..offset + text.len()] {
            if *byte != b'\n' {
                *byte = b' ';
            }
        }
        self.tokens.push(SourceToken { text, line: start.line });
    }

    fn offset(&self, at: LineColumn) -> usize {
        let line_start = self.line_starts[at.line - 1];
        let line = &self.text[line_start..];
        let is_ascii = line.as_bytes()[..at.column].is_ascii();
        line_start + if is_ascii { at.column } else { line.chars().take(at.column).map(char::len_utf8).sum() }
    }
}

fn signs(delimiter: Delimiter) -> (&'static str, &'static str) {
    match delimiter {
        Delimiter::Parenthesis => ("(", ")"),
        Delimiter::Brace => ("{", "}"),
        Delimiter::Bracket => ("[", "]"),
        Delimiter::None => ("", ""),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Source {
        Source::parse("crates/a/src/b.rs", text).expect("valid Rust")
    }

    #[test]
    fn comments_stay_on_their_lines_without_the_code() {
        let check = |text: &str, expect: &str| {
            let comments = parse(text).comments;
            let lines: Vec<&str> = comments.lines().map(str::trim).collect();
            assert_eq!(lines.join("|"), expect, "{text}");
        };
        check("//! a\nfn b() {} // c\n", "//! a|// c");
        check("/// a\nfn b() {\n    /* c\n    d */ e(\"// f\");\n}\n", "/// a||/* c|d */|");
        check("const A: &str = \"\n// b\n\";\n", "||");
        check("fn a() -> char { 'ü' } // ü\n", "// ü");
    }

    #[test]
    fn items_compiled_only_for_tests_are_test_lines() {
        let check = |condition: &str, expect| {
            let source = parse(&format!("fn a() {{}}\n{condition}\nfn b() {{\n}}\nfn c() {{}}\n"));
            let lines: Vec<usize> = (1..=5).filter(|&line| source.is_test_line(line)).collect();
            assert_eq!(lines, expect, "{condition}");
        };
        check("#[cfg(test)]", vec![2, 3, 4]);
        check("#[test]", vec![2, 3, 4]);
        check("#[cfg(all(test, unix))]", vec![2, 3, 4]);
        check("#[cfg(any(test, all(test, unix)))]", vec![2, 3, 4]);
        check(r#"#[cfg(any(test, feature = "testing"))]"#, vec![]);
        check("#[cfg(not(test))]", vec![]);
        check("#[inline]", vec![]);
    }

    #[test]
    fn test_lines_do_not_count() {
        let source = parse("#[cfg(test)]\nuse a::b;\n\nfn a() {}\n\n#[cfg(test)]\nmod tests {\n}\n");
        assert_eq!(source.line_count_without_tests(), 3);
    }

    #[test]
    fn test_files_are_found_by_directory_name_and_attribute() {
        let check = |path: &str, text: &str, expect| {
            assert_eq!(Source::parse(path, text).expect("valid Rust").is_test, expect, "{path}");
        };
        check("crates/a/tests/b.rs", "", true);
        check("crates/a/src/tests.rs", "", true);
        check("crates/a/src/b/tests/c.rs", "", true);
        check("crates/a/src/b.rs", "", false);
        check("crates/a/src/b.rs", "#![cfg(test)]", true);
    }

    #[test]
    fn files_of_test_modules_are_tests() {
        let file = |path: &str, text: &str| Source::parse(path, text).expect("valid Rust");
        let mut sources = [
            file("crates/a/src/lib.rs", "#[cfg(test)] mod walk; mod real;"),
            file("crates/a/src/walk.rs", ""),
            file("crates/a/src/walk/deep.rs", ""),
            file("crates/a/src/real.rs", "#[cfg(test)] mod twin;"),
            file("crates/a/src/real/twin.rs", ""),
            file("crates/b/src/walk.rs", ""),
        ];
        mark_test_modules(&mut sources);
        assert_eq!(sources.map(|source| source.is_test), [false, true, true, false, true, false]);
    }

    #[test]
    fn functions_have_a_name_a_line_and_a_length() {
        let text = "impl A {\n    /// Doc.\n    pub fn one(\n    ) {\n        fn inner() {}\n    }\n}\n\
                    trait T { fn bare(); fn two() {} }\n#[cfg(test)]\nfn three() {}\n";
        let function = |name: &str, line, line_count| Function { name: name.to_owned(), line, line_count };
        assert_eq!(parse(text).functions, [function("one", 3, 4), function("two", 8, 1)]);
    }

    #[test]
    fn tokens_have_lines_and_exclude_comments() {
        let source = parse("// a\nfn b() {\n    c(\"d\")\n}\n");
        let shown: Vec<String> =
            source.tokens.iter().map(|token| format!("{}@{}", token.text, token.line)).collect();
        assert_eq!(shown.join(" "), "fn@2 b@2 (@2 )@2 {@2 c@3 (@3 \"d\"@3 )@3 }@4");
    }

    #[test]
    fn invalid_rust_is_an_error_with_its_line() {
        let check = |text: &str, line| {
            assert_eq!(Source::parse("a.rs", text).expect_err("invalid Rust").line, line, "{text}");
        };
        check("fn a() {}\nfn fn", 2);
        check("fn a() {}\n)", 2);
    }
}
