//! Sizes and times as people write them: `64MiB`, `90s`, `24h`.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use dockless_runtime::size::{self, InvalidSize};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::{Error as _, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The units in which sizes are printed, largest first.
const SIZE_UNITS: [(&str, u64); 9] = [
    ("TiB", 1 << 40),
    ("TB", 1_000_000_000_000),
    ("GiB", 1 << 30),
    ("GB", 1_000_000_000),
    ("MiB", 1 << 20),
    ("MB", 1_000_000),
    ("KiB", 1 << 10),
    ("kB", 1_000),
    ("B", 1),
];

/// The time units in milliseconds, largest first.
const PERIOD_UNITS: [(&str, u64); 5] =
    [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];

/// The other names of units, also with an `s` at their end. A month has 30 days, and a year 365.
const PERIOD_WORDS: [(&[&str], u64); 7] = [
    (&["y", "yr", "year"], 365 * 86_400_000),
    (&["mo", "month"], 30 * 86_400_000),
    (&["w", "wk", "week"], 7 * 86_400_000),
    (&["day"], 86_400_000),
    (&["hr", "hour"], 3_600_000),
    (&["min", "minute"], 60_000),
    (&["sec", "second"], 1_000),
];

/// A number of bytes: see [`size::parse`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Size(pub u64);

/// A length of time: a whole number with one of `ms s m h d w mo y`, or with a word such as `days`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Period(pub Duration);

/// A length of time, or `never`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PeriodOrNever(pub Option<Duration>);

/// The text is not a length of time.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidPeriod {
    /// A [`Period`] was expected.
    #[error("`{0}` is not a length of time; write for example `30s`, `15m`, `24h` or `90 days`")]
    Period(String),
    /// A [`PeriodOrNever`] was expected.
    #[error("`{0}` is not a length of time; write for example `30s`, `15m`, `24h` or `90 days`, or `never`")]
    PeriodOrNever(String),
    /// The unit is a capital `M`, and content is deleted by it.
    #[error("`{0}M` could mean minutes or months; write `{0} months`, or `{0} minutes`")]
    Ambiguous(String),
}

/// Parses a length of time. Units match whatever their case.
fn duration(text: &str) -> Option<Duration> {
    let (number, unit) = split(text);
    let unit = unit.to_ascii_lowercase();
    let short = PERIOD_UNITS.iter().find(|(name, _)| *name == unit).map(|(_, factor)| factor);
    let word = unit.strip_suffix('s').unwrap_or(&unit);
    let factor = short.or_else(|| Some(&PERIOD_WORDS.iter().find(|(names, _)| names.contains(&word))?.1))?;
    number.parse::<u64>().ok()?.checked_mul(*factor).map(Duration::from_millis)
}

/// The number and the unit of a length of time.
fn split(text: &str) -> (&str, &str) {
    let text = text.trim();
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    (number, unit.trim())
}

impl Period {
    /// Parses a time after which something is deleted.
    ///
    /// # Errors
    /// Also for `6M`, which means minutes here and months in other programs.
    pub fn unambiguous(text: &str) -> Result<Self, InvalidPeriod> {
        match split(text) {
            (number, "M") if !number.is_empty() => Err(InvalidPeriod::Ambiguous(number.to_owned())),
            _ => text.parse(),
        }
    }
}

/// Writes `amount` in the largest unit that divides it.
fn write_exact(f: &mut fmt::Formatter<'_>, amount: u64, units: &[(&str, u64)], zero: &str) -> fmt::Result {
    match units.iter().find(|(_, factor)| amount >= *factor && amount.is_multiple_of(*factor)) {
        Some((unit, factor)) => write!(f, "{}{unit}", amount / factor),
        None => f.write_str(zero),
    }
}

impl FromStr for Size {
    type Err = InvalidSize;

    fn from_str(text: &str) -> Result<Self, InvalidSize> {
        size::parse(text).map(Self)
    }
}

impl FromStr for Period {
    type Err = InvalidPeriod;

    fn from_str(text: &str) -> Result<Self, InvalidPeriod> {
        duration(text).map(Self).ok_or_else(|| InvalidPeriod::Period(text.to_owned()))
    }
}

impl FromStr for PeriodOrNever {
    type Err = InvalidPeriod;

    fn from_str(text: &str) -> Result<Self, InvalidPeriod> {
        if text.trim().eq_ignore_ascii_case("never") {
            return Ok(Self(None));
        }
        let period = duration(text).ok_or_else(|| InvalidPeriod::PeriodOrNever(text.to_owned()))?;
        Ok(Self(Some(period)))
    }
}

impl fmt::Display for PeriodOrNever {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(period) => Period(period).fmt(f),
            None => f.write_str("never"),
        }
    }
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_exact(f, self.0, &SIZE_UNITS, "0B")
    }
}

impl fmt::Display for Period {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = u64::try_from(self.0.as_millis()).unwrap_or(u64::MAX);
        write_exact(f, ms, &PERIOD_UNITS, "0s")
    }
}

/// Reads a unit value from a string, or from a whole number where the type allows one.
struct UnitVisitor<T> {
    expected: &'static str,
    from_number: Option<fn(u64) -> T>,
}

impl<T: FromStr<Err: fmt::Display>> Visitor<'_> for UnitVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.expected)
    }

    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<T, E> {
        text.parse().map_err(E::custom)
    }

    fn visit_i64<E: serde::de::Error>(self, number: i64) -> Result<T, E> {
        match (self.from_number, u64::try_from(number)) {
            (Some(build), Ok(number)) => Ok(build(number)),
            _ => Err(E::invalid_value(serde::de::Unexpected::Signed(number), &self)),
        }
    }
}

impl<'de> Deserialize<'de> for Size {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer
            .deserialize_any(UnitVisitor { expected: "a size such as `512MiB`", from_number: Some(Size) })
    }
}

impl<'de> Deserialize<'de> for Period {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let visitor = UnitVisitor { expected: "a length of time such as `30s`", from_number: None };
        deserializer.deserialize_any(visitor).map_err(D::Error::custom)
    }
}

impl<'de> Deserialize<'de> for PeriodOrNever {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let expected = "a length of time such as `30d`, or `never`";
        deserializer.deserialize_any(UnitVisitor { expected, from_number: None }).map_err(D::Error::custom)
    }
}

impl Serialize for Size {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl Serialize for Period {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl Serialize for PeriodOrNever {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl JsonSchema for PeriodOrNever {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "PeriodOrNever".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "string", "format": "length of time, or `\"never\"`" })
    }
}

impl JsonSchema for Size {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "Size".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "string", "format": "size" })
    }
}

impl JsonSchema for Period {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "Period".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "string", "format": "length of time" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_as_people_write_them() {
        let table = [
            ("0", 0),
            ("512", 512),
            ("64MiB", 64 << 20),
            ("64 mib", 64 << 20),
            ("2kB", 2_000),
            ("1TiB", 1 << 40),
            ("10Gi", 10 << 30),
            ("1.5GiB", 3 << 29),
        ];
        for (text, bytes) in table {
            assert_eq!(text.parse::<Size>(), Ok(Size(bytes)), "{text}");
        }
        for text in ["", "MiB", "-1", "1.5", "1XB", "99999999999TiB"] {
            assert!(text.parse::<Size>().is_err(), "{text}");
        }
    }

    #[test]
    fn periods_need_a_unit() {
        let table =
            [("250ms", 250), ("30s", 30_000), ("15m", 900_000), ("24h", 86_400_000), ("7d", 604_800_000)];
        for (text, ms) in table {
            assert_eq!(text.parse::<Period>(), Ok(Period(Duration::from_millis(ms))), "{text}");
        }
        for (text, days) in [("180 days", 180), ("26w", 182), ("6 Months", 180), ("1y", 365), ("1 week", 7)] {
            assert_eq!(text.parse(), Ok(Period(Duration::from_secs(days * 86_400))));
        }
        assert_eq!("6M".parse(), Period::unambiguous("6 min"));
        assert_eq!(Period::unambiguous("6M"), Err(InvalidPeriod::Ambiguous("6".to_owned())));
        assert_eq!("Never".parse(), Ok(PeriodOrNever(None)));
        assert_eq!("1d".parse(), Ok(PeriodOrNever(Some(Duration::from_secs(86_400)))));
        for text in ["", "30", "s", "1ds", "-1s"] {
            assert!(text.parse::<Period>().is_err(), "{text}");
            assert!(text.parse::<PeriodOrNever>().is_err(), "{text}");
        }
    }

    #[test]
    fn what_is_printed_reads_back_the_same() {
        for size in [0, 1, 1000, 1024, 1025, 64 << 20, u64::MAX] {
            assert_eq!(Size(size).to_string().parse(), Ok(Size(size)));
        }
        for ms in [0, 1, 999, 1000, 60_000, 86_400_000, 90_061_001] {
            let period = Period(Duration::from_millis(ms));
            assert_eq!(period.to_string().parse(), Ok(period));
        }
    }
}
