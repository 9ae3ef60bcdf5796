//! Formats tables and lists of properties as text.

use std::fmt::Display;

use comfy_table::{Table, presets};

/// Number of spaces between two columns.
const GAP: u16 = 2;

/// Formats rows as a table with a header.
pub(crate) fn columns<const N: usize>(
    head: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let mut table = Table::new();
    table.set_header(head).add_rows(rows.into_iter().map(|row| row.map(|cell| printable(&cell))));
    finished(table)
}

/// Formats the cells of a row.
pub(crate) fn row<const N: usize>(cells: [&dyn Display; N]) -> [String; N] {
    cells.map(ToString::to_string)
}

/// Formats properties, one name and value per line.
pub(super) fn properties<'a>(rows: impl IntoIterator<Item = (&'a str, String)>) -> String {
    let mut table = Table::new();
    table.add_rows(rows.into_iter().map(|(name, value)| [printable(name), printable(&value)]));
    finished(table)
}

/// Returns the line below a page that has a successor.
pub(super) fn more(next_cursor: Option<&String>) -> String {
    next_cursor.map_or_default(|cursor| format!("\nthere may be more; continue with --cursor {cursor}\n"))
}

/// Replaces control characters by spaces, so that stored text can't send commands to the terminal.
pub(super) fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}

fn finished(mut table: Table) -> String {
    table.load_style(presets::NOTHING);
    for column in table.column_iter_mut() {
        column.set_padding((0, GAP));
    }
    table.lines().map(|line| format!("{}\n", line.trim_end())).collect()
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
