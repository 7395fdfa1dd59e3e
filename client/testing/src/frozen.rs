//! Declares the types of [`config`](crate::config), and converts them to and from the broker's types of the same names.

/// A released type whose counterpart in the broker may grow.
pub(crate) trait Frozen {
    type Current;

    /// Drops the fields that the release did not have.
    fn freeze(current: Self::Current) -> Self;

    /// Gives those fields their defaults.
    fn thaw(&self) -> Self::Current;
}

macro_rules! unchanged {
    ($($type:ty)*) => {$(
        impl Frozen for $type {
            type Current = Self;

            fn freeze(current: Self) -> Self {
                current
            }

            fn thaw(&self) -> Self {
                self.clone()
            }
        }
    )*};
}

unchanged! { bool u16 u32 u64 usize String std::path::PathBuf }

impl<T: Frozen> Frozen for Vec<T> {
    type Current = Vec<T::Current>;

    fn freeze(current: Self::Current) -> Self {
        current.into_iter().map(T::freeze).collect()
    }

    fn thaw(&self) -> Self::Current {
        self.iter().map(T::thaw).collect()
    }
}

macro_rules! frozen_structs {
    ($($(#[$meta:meta])* $name:ident { $($(#[$field_meta:meta])* $field:ident: $type:ty),* $(,)? })*) => {$(
        #[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize)]
        #[serde(deny_unknown_fields)]
        $(#[$meta])*
        pub struct $name {
            $($(#[$field_meta])* pub $field: $type,)*
        }

        impl Default for $name {
            fn default() -> Self {
                Self::freeze(Default::default())
            }
        }

        impl Frozen for $name {
            type Current = current::$name;

            fn freeze(current: Self::Current) -> Self {
                Self { $($field: Frozen::freeze(current.$field),)* }
            }

            #[allow(clippy::needless_update, reason = "the broker's struct may have further fields")]
            fn thaw(&self) -> Self::Current {
                current::$name { $($field: self.$field.thaw(),)* ..Default::default() }
            }
        }
    )*};
}
pub(crate) use frozen_structs;

/// Only defaults are frozen. A new variant of the broker's enum fails to compile here, because a default that
/// contains it needs a decision on how the released type shows it.
macro_rules! frozen_enums {
    ($($(#[$meta:meta])* $name:ident { $($(#[$variant_meta:meta])* $variant:ident),* })*) => {$(
        #[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        #[serde(rename_all = "lowercase")]
        $(#[$meta])*
        pub enum $name {
            $($(#[$variant_meta])* $variant,)*
        }

        impl $name {
            const fn current(self) -> current::$name {
                match self {
                    $(Self::$variant => current::$name::$variant,)*
                }
            }
        }

        impl Frozen for $name {
            type Current = current::$name;

            fn freeze(current: Self::Current) -> Self {
                match current {
                    $(current::$name::$variant => Self::$variant,)*
                }
            }

            fn thaw(&self) -> Self::Current {
                self.current()
            }
        }
    )*};
}
pub(crate) use frozen_enums;
