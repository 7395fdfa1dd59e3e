//! How the kernel or a feature stores its state as records. Most kinds need one line of [`in_map`] or [`alone`].

use super::encoded::Encoded;
use super::record_keys::RecordKind;

/// The keys of one kind, which can be read without the state's lock.
pub(crate) type OwnedKeys<K> = Box<dyn Iterator<Item = K> + Send>;

pub(crate) trait Record: RecordKind {
    /// The kernel, or the struct of a feature.
    type Owner;
    /// Taken while the state is locked and encoded afterwards: what may be large is shared.
    type Value: Encoded;
    /// Whether there may be a million. Such a kind is in a `ChunkedMap`, and is captured without being copied.
    const IS_LARGE: bool = false;

    /// `None` when it does not exist (any more).
    fn get(owner: &Self::Owner, key: Self::Key) -> Option<Self::Value>;

    /// Those that exist, in order.
    fn keys(owner: &Self::Owner) -> impl Iterator<Item = Self::Key>;

    /// Puts it where it belongs, when the state is loaded. The order of records is free. `false`: it cannot
    /// belong there.
    fn load(owner: &mut Self::Owner, key: Self::Key, value: Self::Value) -> bool;

    /// Gives `copy` the table of a large kind.
    fn share(_owner: &Self::Owner, _copy: &mut Self::Owner) {}

    /// [`Self::keys`] of a large kind.
    fn owned_keys(_owner: &Self::Owner) -> Option<OwnedKeys<Self::Key>> {
        None
    }
}

/// Records that are the entries of a map. An optional closure loads one from which other tables are derived.
macro_rules! in_map {
    ($kind:ident => $value:ty, $owner:ident.$($map:tt).+) => {
        $crate::encoding::record::in_map! { $kind => $value, $owner.$($map).+, |owner, key, value| {
            owner.$($map).+.insert(key, value);
        } }
    };
    ($kind:ident => $value:ty, $owner:ident.$($map:tt).+, $load:expr $(; $($more:item)*)?) => {
        impl $crate::encoding::record::Record for $crate::encoding::record_keys::kinds::$kind {
            type Owner = $owner;
            type Value = $value;

            fn get(owner: &$owner, key: Self::Key) -> Option<$value> {
                owner.$($map).+.get(&key).cloned()
            }

            fn keys(owner: &$owner) -> impl Iterator<Item = Self::Key> {
                owner.$($map).+.keys().copied()
            }

            fn load(owner: &mut $owner, key: Self::Key, value: $value) -> bool {
                let load: fn(&mut $owner, Self::Key, $value) = $load;
                load(owner, key, value);
                true
            }

            $($($more)*)?
        }
    };
}
pub(crate) use in_map;

/// [`in_map`] for a large kind.
macro_rules! in_large_map {
    ($kind:ident => $value:ty, $owner:ident.$($map:tt).+) => {
        $crate::encoding::record::in_large_map! { $kind => $value, $owner.$($map).+, |owner, key, value| {
            owner.$($map).+.insert(key, value);
        } }
    };
    ($kind:ident => $value:ty, $owner:ident.$($map:tt).+, $load:expr) => {
        $crate::encoding::record::in_map! { $kind => $value, $owner.$($map).+, $load;
            const IS_LARGE: bool = true;

            fn share(owner: &$owner, copy: &mut $owner) {
                copy.$($map).+ = owner.$($map).+.clone();
            }

            fn owned_keys(owner: &$owner) -> Option<$crate::encoding::record::OwnedKeys<Self::Key>> {
                Some(Box::new(owner.$($map).+.clone().into_keys()))
            }
        }
    };
}
pub(crate) use in_large_map;

/// Records that are the elements of a set, and have no value.
macro_rules! in_set {
    ($kind:ident, $owner:ident.$($set:tt).+) => {
        impl $crate::encoding::record::Record for $crate::encoding::record_keys::kinds::$kind {
            type Owner = $owner;
            type Value = ();

            fn get(owner: &$owner, key: Self::Key) -> Option<()> {
                owner.$($set).+.contains(&key).then_some(())
            }

            fn keys(owner: &$owner) -> impl Iterator<Item = Self::Key> {
                owner.$($set).+.iter().copied()
            }

            fn load(owner: &mut $owner, key: Self::Key, (): ()) -> bool {
                owner.$($set).+.insert(key);
                true
            }
        }
    };
}
pub(crate) use in_set;

/// The only record of its kind; there is none while the value is the default.
macro_rules! alone {
    ($kind:ident => $value:ty, $owner:ident.$($place:tt).+) => {
        impl $crate::encoding::record::Record for $crate::encoding::record_keys::kinds::$kind {
            type Owner = $owner;
            type Value = $value;

            fn get(owner: &$owner, _: Self::Key) -> Option<$value> {
                let value = &owner.$($place).+;
                (*value != <$value>::default()).then(|| value.clone())
            }

            fn keys(owner: &$owner) -> impl Iterator<Item = Self::Key> {
                let key = $crate::encoding::record_keys::Alone;
                Self::get(owner, key).map(|_| key).into_iter()
            }

            fn load(owner: &mut $owner, _: Self::Key, value: $value) -> bool {
                owner.$($place).+ = value;
                true
            }
        }
    };
}
pub(crate) use alone;
