//! Conditions on properties.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};

use super::limits::{FILTER_DEPTH_MAX, FILTER_SIZE_MAX, PROPERTY_BYTES_MAX};
use super::value::{Properties, PropertyValue};

/// A condition on the properties of a node or an edge. A condition on a missing property is false. Numbers
/// are compared by value, so that 1 equals 1.0.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Filter {
    /// All conditions are true.
    And(Vec<Filter>),
    /// At least one condition is true.
    Or(Vec<Filter>),
    /// The condition is false.
    Not(Box<Filter>),
    /// A property equals a value.
    Eq {
        /// Name of the property.
        property: String,
        /// The value.
        value: PropertyValue,
    },
    /// A property equals one of several values.
    In {
        /// Name of the property.
        property: String,
        /// The values.
        values: Vec<PropertyValue>,
    },
    /// A property is a text with a prefix.
    Prefix {
        /// Name of the property.
        property: String,
        /// The prefix.
        prefix: String,
    },
    /// A property is in a range. Values of another type than the bounds are never in the range.
    Range {
        /// Name of the property.
        property: String,
        /// Inclusive lower bound.
        ge: Option<PropertyValue>,
        /// Exclusive lower bound.
        gt: Option<PropertyValue>,
        /// Inclusive upper bound.
        le: Option<PropertyValue>,
        /// Exclusive upper bound.
        lt: Option<PropertyValue>,
    },
}

impl Filter {
    /// Returns true if the properties meet the condition.
    #[must_use]
    pub fn holds(&self, properties: &Properties) -> bool {
        match self {
            Self::And(all) => all.iter().all(|filter| filter.holds(properties)),
            Self::Or(any) => any.iter().any(|filter| filter.holds(properties)),
            Self::Not(filter) => !filter.holds(properties),
            Self::Eq { property, value } => properties.get(property).is_some_and(|found| found.equals(value)),
            Self::In { property, values } => {
                let Some(found) = properties.get(property) else { return false };
                values.iter().any(|value| found.equals(value))
            }
            Self::Prefix { property, prefix } => match properties.get(property) {
                Some(PropertyValue::String(text)) => text.starts_with(prefix),
                _ => false,
            },
            Self::Range { property, ge, gt, le, lt } => {
                let Some(found) = properties.get(property) else { return false };
                let is = |bound: &Option<PropertyValue>, holds: fn(Ordering) -> bool| {
                    bound.as_ref().is_none_or(|bound| found.compare(bound).is_some_and(holds))
                };
                is(ge, Ordering::is_ge)
                    && is(gt, Ordering::is_gt)
                    && is(le, Ordering::is_le)
                    && is(lt, Ordering::is_lt)
            }
        }
    }

    /// Returns the values of this condition, without those of nested conditions.
    fn values(&self) -> Box<dyn Iterator<Item = &PropertyValue> + '_> {
        match self {
            Self::Eq { value, .. } => Box::new(std::iter::once(value)),
            Self::In { values, .. } => Box::new(values.iter()),
            Self::Range { ge, gt, le, lt, .. } => Box::new([ge, gt, le, lt].into_iter().flatten()),
            _ => Box::new(std::iter::empty()),
        }
    }

    /// Checks the filter. The error has the position, as a JSON pointer relative to the filter, and a
    /// description.
    pub fn check(&self) -> Result<(), (String, &'static str)> {
        let mut left = FILTER_SIZE_MAX;
        self.check_within(FILTER_DEPTH_MAX, &mut left)
    }

    fn check_within(&self, depth: usize, left: &mut usize) -> Result<(), (String, &'static str)> {
        const TOO_MANY: &str = "too many conditions and values; use at most 1024 in a filter";
        const TOO_DEEP: &str = "conditions are nested too deeply; use at most 16 levels";
        let wrong = |problem| Err((String::new(), problem));
        let below = |at: String| move |(pointer, problem): (String, _)| (format!("/{at}{pointer}"), problem);
        let size = if let Self::In { values, .. } = self { 1 + values.len() } else { 1 };
        let Some(rest) = left.checked_sub(size) else { return wrong(TOO_MANY) };
        *left = rest;
        match self {
            _ if depth == 0 => wrong(TOO_DEEP),
            Self::And(filters) | Self::Or(filters) => {
                let name = if matches!(self, Self::And(_)) { "and" } else { "or" };
                filters.iter().enumerate().try_for_each(|(at, filter)| {
                    filter.check_within(depth - 1, left).map_err(below(format!("{name}/{at}")))
                })
            }
            Self::Not(filter) => filter.check_within(depth - 1, left).map_err(below("not".to_owned())),
            Self::Eq { property, .. }
            | Self::In { property, .. }
            | Self::Prefix { property, .. }
            | Self::Range { property, .. }
                if property.len() > PROPERTY_BYTES_MAX =>
            {
                wrong("the property name is too long; use at most 128 bytes")
            }
            _ if !self.values().all(PropertyValue::is_valid) => {
                wrong("invalid value; use finite numbers and at most 32 nested lists and maps")
            }
            Self::Range { ge: None, gt: None, le: None, lt: None, .. } => {
                Err(("/range".to_owned(), "the range has no bound; set `ge`, `gt`, `le` or `lt`"))
            }
            Self::Range { ge: Some(_), gt: Some(_), .. } => {
                Err(("/range/gt".to_owned(), "both `ge` and `gt` are set; omit one"))
            }
            Self::Range { le: Some(_), lt: Some(_), .. } => {
                Err(("/range/lt".to_owned(), "both `le` and `lt` are set; omit one"))
            }
            _ => Ok(()),
        }
    }
}

const _: () = assert!(FILTER_SIZE_MAX == 1_024 && FILTER_DEPTH_MAX == 16 && PROPERTY_BYTES_MAX == 128);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::graph::named;

    fn filter(json: &str) -> Filter {
        serde_json::from_str(json).expect("a filter")
    }

    #[test]
    fn conditions_on_missing_properties_are_false() {
        let properties = named([("name", PropertyValue::from("Ann")), ("age", 30.into())]);
        let check = |json: &str, expect: bool| assert_eq!(filter(json).holds(&properties), expect, "{json}");
        check(r#"{"eq":{"property":"age","value":30.0}}"#, true);
        check(r#"{"eq":{"property":"age","value":"30"}}"#, false);
        check(r#"{"not":{"eq":{"property":"none","value":1}}}"#, true);
        check(r#"{"in":{"property":"name","values":["Ben","Ann"]}}"#, true);
        check(r#"{"prefix":{"property":"name","prefix":"An"}}"#, true);
        check(r#"{"prefix":{"property":"age","prefix":""}}"#, false);
        check(r#"{"range":{"property":"age","gt":29.5,"le":30}}"#, true);
        check(r#"{"range":{"property":"age","lt":30}}"#, false);
        check(r#"{"range":{"property":"name","ge":1}}"#, false);
        check(r#"{"and":[]}"#, true);
        check(r#"{"or":[]}"#, false);
    }

    #[test]
    fn errors_have_the_position_in_the_filter() {
        let check = |json: &str, expect: Option<&str>| {
            let wrong = filter(json).check().err().map(|(pointer, _)| pointer);
            assert_eq!(wrong.as_deref(), expect, "{json}");
        };
        check(r#"{"eq":{"property":"p","value":1}}"#, None);
        check(r#"{"and":[{"or":[]},{"not":{"range":{"property":"p"}}}]}"#, Some("/and/1/not/range"));
        check(r#"{"range":{"property":"p","ge":1,"gt":1}}"#, Some("/range/gt"));
        let deep = format!("{}{}{}", r#"{"not":"#.repeat(20), r#"{"and":[]}"#, "}".repeat(20));
        check(&deep, Some("/not".repeat(FILTER_DEPTH_MAX).as_str()));
    }
}
