//! Sizes as people write them, in settings, flags and options of volumes.

/// The text is not a size.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not a size; write for example `512MiB`, `1.5GiB` or a number of bytes")]
pub struct InvalidSize(String);

/// Parses a size in bytes: a number, with an optional fraction and unit. Case and spaces around the unit are ignored.
///
/// `k`, `m`, `g` and `t` are powers of 1024 as docker (`1g`), Kubernetes (`1Gi`) and IEC (`1GiB`) write them. With `B`
/// alone (`1GB`), they are powers of 1000. Fractions of a byte are dropped.
///
/// # Errors
/// [`InvalidSize`], also for a size that does not fit into 64 bits.
pub fn parse(text: &str) -> Result<u64, InvalidSize> {
    let lower = text.trim().to_ascii_lowercase();
    lower.parse().ok().or_else(|| with_unit(&lower)).ok_or_else(|| InvalidSize(text.to_owned()))
}

fn with_unit(text: &str) -> Option<u64> {
    let digits = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let factor = (0..).zip(["", "k", "m", "g", "t"]).find_map(|(power, prefix)| {
        match unit.trim().strip_prefix(prefix)? {
            "" | "i" | "ib" => Some(1024_u64.pow(power)),
            "b" => Some(1000_u64.pow(power)),
            _ => None,
        }
    })?;
    if !number.contains('.') {
        return number.parse::<u64>().ok()?.checked_mul(factor);
    }
    let bytes = number.parse::<f64>().ok()? * factor as f64;
    // `1.5` is not one byte: its unit was forgotten.
    let lacks_unit = factor == 1 && bytes < 1024.0;
    (!lacks_unit && bytes < u64::MAX as f64).then_some(bytes as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_notations_of_all_clients_are_parsed() {
        for text in ["1g", "1G", "1Gi", " 1 GiB ", "1024m", "1073741824", "+1073741824", "1073741824B", "1.g"]
        {
            assert_eq!(parse(text), Ok(1 << 30), "{text}");
        }
        let table = [
            ("0", 0),
            ("0g", 0),
            ("2kB", 2_000),
            ("2GB", 2_000_000_000),
            ("1.5GiB", 3 << 29),
            (".5t", 1 << 39),
            ("9007199254740993B", (1 << 53) + 1),
            ("18446744073709551615", u64::MAX),
        ];
        for (text, bytes) in table {
            assert_eq!(parse(text), Ok(bytes), "{text}");
        }
    }

    #[test]
    fn malformed_and_overflowing_sizes_are_refused() {
        let overflowing = ["99999999999TiB", "99999999999.5TiB", "18446744073709551616"];
        for text in
            ["", "g", ".", "-1", "1.5", "1x", "1,5g", "1.2.3g", "1e9", "1gg"].iter().chain(&overflowing)
        {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
