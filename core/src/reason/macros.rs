//! Two macros: `reasons!` turns the table in `table.rs` into the `Reason` enum, and `subset!` defines a smaller
//! enum that lists some of those reasons.

/// Defines `Reason` and `TOPICS` from titled groups of rows: `Name: Severity, "Meaning.", "Fix.";`.
///
/// Each column is a function of its own, so the linker drops the texts from a program that does not print them.
macro_rules! reasons {
    // Expands to its first argument, which gives an optional column a default.
    (@first $text:expr $(, $default:expr)?) => { $text };
    ($($title:literal: $intro:literal {
        $($name:ident $(= $code:literal)?: $severity:ident, $meaning:literal $(, $fix:literal)?;)*
    })*) => {
        /// A reason of a condition, an Event, a fault or a finding of the plugin.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Reason {
            $($(#[doc = $meaning] $name,)*)*
        }

        /// The groups of the table, each with its title, a sentence in Markdown on where it appears, and its reasons.
        pub const TOPICS: &[(&str, &str, &[Reason])] = &[$(($title, $intro, &[$(Reason::$name),*])),*];

        impl Reason {
            /// Every reason, in the order of the table.
            pub const ALL: &[Self] = &[$($(Self::$name,)*)*];

            /// The stable code.
            #[inline]
            pub const fn as_str(self) -> &'static str {
                match self {
                    $($(Self::$name => reasons!(@first $($code,)? stringify!($name)),)*)*
                }
            }

            /// The usual severity. The plugin raises or lowers it where it knows the effect on traffic.
            pub const fn severity(self) -> Severity {
                match self {
                    $($(Self::$name => Severity::$severity,)*)*
                }
            }

            /// What the reason means. Call it in a `const` block to link only this reason's text.
            pub const fn meaning(self) -> &'static str {
                match self {
                    $($(Self::$name => $meaning,)*)*
                }
            }

            /// What the user can do, or an empty string if there is no general advice. Call it in a `const` block
            /// to link only this reason's text.
            pub const fn fix(self) -> &'static str {
                match self {
                    $($(Self::$name => reasons!(@first $($fix,)? ""),)*)*
                }
            }
        }
    };
}

/// Defines an enum whose variants are the reasons of the same names.
macro_rules! subset {
    ($(#[$attribute:meta])* pub enum $subset:ident { $($(#[$detail:meta])* $name:ident,)* }) => {
        $(#[$attribute])*
        pub enum $subset {
            $(#[doc = concat!("[`Reason::", stringify!($name), "`].")] $(#[$detail])* $name,)*
        }

        impl $subset {
            /// The [`Reason`] of the same name.
            pub const fn reason(self) -> Reason {
                match self {
                    $(Self::$name => Reason::$name,)*
                }
            }

            /// The reason code.
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$name => const { Reason::$name.as_str() },)*
                }
            }

            /// What the user can do. Links only the texts of this enum.
            pub const fn fix(self) -> &'static str {
                match self {
                    $(Self::$name => const { Reason::$name.fix() },)*
                }
            }
        }
    };
}

pub(super) use {reasons, subset};
