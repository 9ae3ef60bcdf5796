//! Pages of lists.

use std::str::FromStr;

use serde::Deserialize;
use utoipa::IntoParams;

use super::Problem;
use super::limits::{PAGE_LIMIT_DEFAULT, PAGE_LIMIT_MAX};

/// Selects a page of a list.
#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
pub(super) struct PageQuery {
    /// Maximum number of items on the page, 1 to 1,000. Default: 1,000.
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<usize>,
    /// `next_cursor` of the previous page. Omit for the first page.
    cursor: Option<String>,
}

impl PageQuery {
    /// Returns the requested page of `rows`, which have to be sorted by `key`, and the cursor of the next
    /// page. The cursor stays valid if its row is removed between two requests.
    pub(super) fn page<R, K: Ord + FromStr + ToString>(
        &self,
        rows: impl Iterator<Item = R>,
        key: impl Fn(&R) -> K,
    ) -> Result<(Vec<R>, Option<String>), Problem> {
        let limit = checked_limit(self.limit, PAGE_LIMIT_DEFAULT)?;
        let Ok(after) = self.cursor.as_deref().map(K::from_str).transpose() else {
            return Err(Problem::invalid("invalid `cursor`; pass `next_cursor` of the previous page"));
        };
        let mut rest = rows.filter(|row| after.as_ref().is_none_or(|after| key(row) > *after));
        let page: Vec<_> = rest.by_ref().take(limit).collect();
        let next_cursor = page.last().filter(|_| rest.next().is_some()).map(|row| key(row).to_string());
        Ok((page, next_cursor))
    }
}

/// Returns `limit`, or `default` if the request has no limit. Fails if the limit is outside the allowed range.
pub(super) fn checked_limit(limit: Option<usize>, default: usize) -> Result<usize, Problem> {
    match limit.unwrap_or(default) {
        limit @ 1..=PAGE_LIMIT_MAX => Ok(limit),
        other => Err(Problem::invalid(format!("invalid `limit` {other}; use 1 to {PAGE_LIMIT_MAX}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_follow_each_other_without_gap_or_overlap() {
        let page = |limit, cursor: Option<&str>| {
            let query = PageQuery { limit: Some(limit), cursor: cursor.map(ToOwned::to_owned) };
            query.page(0..5_u32, |row| *row).ok()
        };
        assert_eq!(page(2, None), Some((vec![0, 1], Some("1".to_owned()))));
        assert_eq!(page(2, Some("1")), Some((vec![2, 3], Some("3".to_owned()))));
        assert_eq!(page(2, Some("3")), Some((vec![4], None)));
        assert_eq!(page(5, None), Some((vec![0, 1, 2, 3, 4], None)));
        assert_eq!(page(0, None), None);
        assert_eq!(page(PAGE_LIMIT_MAX + 1, None), None);
        assert_eq!(page(1, Some("x")), None);
    }
}
