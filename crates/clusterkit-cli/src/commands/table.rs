//! Formats tables and lists of properties as text.

use std::fmt::Display;

use unicode_width::UnicodeWidthStr;

/// Number of spaces between two columns.
const GAP: usize = 2;
/// Maximum width to which cells are padded. A wider cell, which can have megabytes, shifts only the rest of its own row.
const WIDTH_MAX: usize = 200;

/// Formats rows as a table with a header.
pub(crate) fn columns<const N: usize>(
    head: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let rows = rows.into_iter().map(|row| row.map(|cell| printable(&cell)));
    aligned(&Vec::from_iter([head.map(str::to_owned)].into_iter().chain(rows)))
}

/// Formats the cells of a row.
pub(crate) fn row<const N: usize>(cells: [&dyn Display; N]) -> [String; N] {
    cells.map(ToString::to_string)
}

/// Formats properties, one name and value per line.
pub(super) fn properties<'a>(rows: impl IntoIterator<Item = (&'a str, String)>) -> String {
    aligned(&Vec::from_iter(rows.into_iter().map(|(name, value)| [printable(name), printable(&value)])))
}

/// Returns the line below a page that has a successor.
pub(super) fn more(next_cursor: Option<&String>) -> String {
    next_cursor.map_or_default(|cursor| format!("\nthere may be more; continue with --cursor {cursor}\n"))
}

/// Replaces control characters by spaces, so that stored text can't send commands to the terminal.
pub(super) fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}

fn aligned<const N: usize>(rows: &[[String; N]]) -> String {
    let mut lines = vec![String::new(); rows.len()];
    for column in 0..N {
        let width = rows.iter().map(|row| row[column].width()).max().unwrap_or_default().min(WIDTH_MAX);
        for (line, row) in lines.iter_mut().zip(rows) {
            let padding = " ".repeat(width.saturating_sub(row[column].width()) + GAP);
            line.extend([row[column].as_str(), &padding]);
        }
    }
    lines.iter().map(|line| format!("{}\n", line.trim_end())).collect()
}

/// Returns the value as text, or a dash if it is missing or empty.
pub(crate) fn or_dash(value: Option<impl Display>) -> String {
    let text = value.map(|value| value.to_string()).filter(|text| !text.is_empty());
    text.unwrap_or_else(|| "-".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let rows = [["node-1".to_owned(), "9".to_owned()], ["n".to_owned(), "10".to_owned()]];
        assert_eq!(columns(["NODE", "LEADS"], rows), "NODE    LEADS\nnode-1  9\nn       10\n");
        assert_eq!(columns(["NODE"], Vec::<[String; 1]>::new()), "NODE\n");
    }

    #[test]
    fn wide_characters_take_two_columns() {
        assert_eq!(properties([("鍵", "a".to_owned()), ("k", "b".to_owned())]), "鍵  a\nk   b\n");
    }

    #[test]
    fn a_large_value_stays_on_one_line_and_does_not_inflate_other_rows() {
        let table = columns(["VALUE", "COUNT"], [["a".repeat(70_000), "1".to_owned()]]);
        assert_eq!(Vec::from_iter(table.lines().map(str::len)), [207, 70_003]);
    }

    #[test]
    fn control_characters_in_cells_do_not_reach_the_terminal() {
        assert_eq!(columns(["REASON"], [["a\u{1b}[2J\r\nb".to_owned()]]), "REASON\na [2J  b\n");
        assert_eq!(properties([("a\u{1b}b", "c\u{9b}d".to_owned())]), "a b  c d\n");
    }

    #[test]
    fn properties_are_printed_one_per_line() {
        let rows = [("id", "a".to_owned()), ("longer", "b".to_owned())];
        assert_eq!(properties(rows), "id      a\nlonger  b\n");
    }
}
