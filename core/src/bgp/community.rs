//! The text form of communities.

use std::fmt;
use std::str::FromStr;

use thiserror::Error;

use crate::bgp::routes::Community;

/// Well-known communities (RFC 1997, 7999 and 8326). The first name of a value is the one displayed.
const WELL_KNOWN: [(&str, u32); 6] = [
    ("no-export", 0xffff_ff01),
    ("no-advertise", 0xffff_ff02),
    ("no-export-subconfed", 0xffff_ff03),
    ("local-as", 0xffff_ff03),
    ("blackhole", 0xffff_029a),
    ("graceful-shutdown", 0xffff_0000),
];

/// Why a text is not a community. The message follows the quoted text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum InvalidCommunity {
    /// Neither a well-known name, nor two or three numbers.
    #[error(
        "is not a community. Write two numbers such as 65000:100, three such as 65000:1:100, or a name such as \
         no-export"
    )]
    Form,
    /// A part of a standard community exceeds 16 bits.
    #[error("has a number above 65535. Use a large community, such as 4200000000:1:100")]
    StandardRange,
    /// A part of a large community exceeds 32 bits.
    #[error("has a number above 4294967295. Use a smaller one")]
    LargeRange,
}

impl Community {
    /// The names that can be written instead of numbers.
    pub fn names() -> impl Iterator<Item = &'static str> {
        WELL_KNOWN.into_iter().map(|(name, _)| name)
    }
}

impl FromStr for Community {
    type Err = InvalidCommunity;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if let Some((_, value)) = WELL_KNOWN.into_iter().find(|(name, _)| *name == text) {
            return Ok(Self::Standard(value));
        }
        let large = text.strip_prefix("large:");
        let parts: Vec<&str> = large.unwrap_or(text).split(':').collect();
        let is_number = |part: &&str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
        if !parts.iter().all(is_number) {
            return Err(InvalidCommunity::Form);
        }
        let short = |part: &str| part.parse::<u16>().map_err(|_| InvalidCommunity::StandardRange);
        let long = |part: &str| part.parse::<u32>().map_err(|_| InvalidCommunity::LargeRange);
        match *parts.as_slice() {
            [asn, value] if large.is_none() => Ok(Self::Standard(
                (u32::from(short(asn)?) << 16) | u32::from(short(value)?),
            )),
            [asn, function, parameter] => Ok(Self::Large(long(asn)?, long(function)?, long(parameter)?)),
            _ => Err(InvalidCommunity::Form),
        }
    }
}

impl fmt::Display for Community {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Standard(value) => match WELL_KNOWN.into_iter().find(|(_, known)| *known == value) {
                Some((name, _)) => f.write_str(name),
                None => write!(f, "{}:{}", value >> 16, value & 0xffff),
            },
            Self::Large(asn, function, parameter) => write!(f, "{asn}:{function}:{parameter}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_displays_every_form() {
        for (text, expected, displayed) in [
            ("65000:100", Community::Standard(0xfde8_0064), "65000:100"),
            ("0:0", Community::Standard(0), "0:0"),
            ("65535:65535", Community::Standard(u32::MAX), "65535:65535"),
            ("65535:65281", Community::Standard(0xffff_ff01), "no-export"),
            ("65535:666", Community::Standard(0xffff_029a), "blackhole"),
            ("no-advertise", Community::Standard(0xffff_ff02), "no-advertise"),
            (
                "local-as",
                Community::Standard(0xffff_ff03),
                "no-export-subconfed",
            ),
            ("65535:0", Community::Standard(0xffff_0000), "graceful-shutdown"),
            (
                "4294967295:1:2",
                Community::Large(u32::MAX, 1, 2),
                "4294967295:1:2",
            ),
            ("large:1:2:3", Community::Large(1, 2, 3), "1:2:3"),
        ] {
            assert_eq!(text.parse::<Community>(), Ok(expected), "{text}");
            assert_eq!(expected.to_string(), displayed);
            assert_eq!(displayed.parse::<Community>(), Ok(expected), "{displayed}");
        }
    }

    #[test]
    fn tells_a_wrong_form_from_a_number_out_of_range() {
        let forms = [
            "",
            "100",
            "1:",
            "+1:2",
            "1: 2",
            "1:2:3:4",
            "large:1:2",
            "No-Export",
        ];
        let ranges = [
            ("65536:1", InvalidCommunity::StandardRange),
            ("1:65536", InvalidCommunity::StandardRange),
            ("1:2:4294967296", InvalidCommunity::LargeRange),
        ];
        let forms = forms.map(|text| (text, InvalidCommunity::Form));
        for (text, expected) in forms.into_iter().chain(ranges) {
            assert_eq!(text.parse::<Community>(), Err(expected), "{text}");
        }
    }
}
