//! The names of faults, kinds of run and marks, on the command line and in reports.
//!
//! A name is that of its variant, in lower case and with hyphens: `Fault::SlowTail` is `slow-tail`.

use std::fmt;

/// Declares an enum with such names. Each variant is declared within a constant list, so no list can lack one.
macro_rules! named_enum {
    (
        $(#[$meta:meta])* $vis:vis enum $name:ident;
        $(
            $(#[$list_meta:meta])*
            $list_vis:vis const $list:ident = [$($(#[$variant_meta:meta])* $variant:ident,)*];
        )*
    ) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
        #[display(rename_all = "kebab-case")]
        $vis enum $name {
            $($($(#[$variant_meta])* $variant,)*)*
        }

        impl $name {
            $(
                $(#[$list_meta])*
                $list_vis const $list: [Self; [$($name::$variant),*].len()] = [$(Self::$variant),*];
            )*
        }
    };
}

pub(crate) use named_enum;

/// The one of `known` that has this name. `what` is their kind, for the error.
pub(crate) fn find<T: Copy + fmt::Display>(
    what: &'static str,
    name: &str,
    known: &[T],
) -> Result<T, UnknownName> {
    let found = known.iter().copied().find(|known| known.to_string() == name);
    found.ok_or_else(|| UnknownName::new(what, name, known))
}

/// A name that no fault or profile has.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown {what} {name:?}; use one of: {known}")]
pub struct UnknownName {
    what: &'static str,
    name: String,
    known: String,
}

impl UnknownName {
    pub(crate) fn new(what: &'static str, name: &str, known: &[impl fmt::Display]) -> Self {
        let known: Vec<String> = known.iter().map(ToString::to_string).collect();
        Self {
            what,
            name: name.to_owned(),
            known: known.join(" "),
        }
    }
}
