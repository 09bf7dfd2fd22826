//! Declares gossip wire types and maps them to internal types. See `docs/contributing/gossip.md`.
//!
//! postcard encodes fields and variants by position, so the declarations passed to [`wire_types`] are
//! the format. They map to internal types by name: reordering an internal type has no effect, and
//! renaming or extending one is a compile error until the mapping is updated.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::k8s::node::{Boot, NodeName};
use crate::k8s::service::ServiceKey;
use crate::net::interface::{IfIndex, MacAddress};
use crate::placement::record::Epoch;
use crate::placement::table::Version;

#[cfg(test)]
pub(crate) mod coverage;
#[cfg(test)]
pub(crate) mod golden;

/// The wire representation of the internal type `T`.
pub(crate) trait Wire<T> {
    fn from_internal(value: &T) -> Self;
    fn into_internal(self) -> T;
}

/// Appends the encoding of a wire value to `bytes`.
pub(crate) fn append(bytes: Vec<u8>, value: &impl Serialize) -> Vec<u8> {
    // Serializing plain data into a growable buffer cannot fail.
    postcard::to_extend(value, bytes).unwrap_or_default()
}

/// Decodes a wire value, rejecting trailing bytes.
pub(crate) fn decode_exact<'a, W: Deserialize<'a>>(bytes: &'a [u8]) -> Option<W> {
    let (value, rest) = postcard::take_from_bytes(bytes).ok()?;
    rest.is_empty().then_some(value)
}

/// Declares wire structs and enums. `for Internal` also implements [`Wire`], matching fields and variants
/// by name; omit it and implement the trait separately when the two types differ in shape.
///
/// For example, this declares a serializable `LastSeen` with three `u64` fields, and converts each field from and to
/// the field of the same name in `packet::LastSeen`:
///
/// ```text
/// wire_types! {
///     struct LastSeen for packet::LastSeen { of: u64, boot: u64, counter: u64 }
/// }
/// ```
///
/// The items of a tuple variant need names, as in `Hello(identity: Identity)`, so that the conversions can bind them.
macro_rules! wire_types {
    // The entry point: passes each declaration to the internal rules below. Brackets hold the optional parts.
    ($($vis:vis $kind:ident $name:ident $(<$life:lifetime>)? $(for $internal:ty)? { $($body:tt)* })*) => {$(
        wire_types!(@declare $kind [$vis] $name [$($life)?] $($body)*);
        wire_types!(@map $kind [$($internal)?] $name [$($life)?] $($body)*);
        #[cfg(test)]
        $crate::codec::coverage::impl_cover!($kind $name [$($life)?] $($body)*);
    )*};

    // `@declare` emits the wire type itself.
    (@declare struct [$vis:vis] $name:ident [] $($fields:tt)*) => {
        #[derive(PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
        $vis struct $name { $($fields)* }
    };
    (@declare enum [$vis:vis] $name:ident [$($life:lifetime)?]
        $($variant:ident $(($($item:ident: $ty:ty),*))? $({ $($fields:tt)* })?),* $(,)?
    ) => {
        #[derive(PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
        $vis enum $name<$($life)?> { $($variant $(($($ty),*))? $({ $($fields)* })?),* }
    };

    // `@map` emits its `impl Wire`, or nothing without a `for` clause. The alias `Internal` is needed because a macro
    // cannot use a `ty` fragment as the path of a struct literal or pattern.
    (@map $kind:ident [] $($unused:tt)*) => {};
    (@map struct [$internal:ty] $name:ident [] $($field:ident: $ty:ty),* $(,)?) => {
        impl Wire<$internal> for $name {
            fn from_internal(value: &$internal) -> Self {
                Self { $($field: Wire::from_internal(&value.$field)),* }
            }

            fn into_internal(self) -> $internal {
                type Internal = $internal;
                Internal { $($field: self.$field.into_internal()),* }
            }
        }
    };
    (@map enum [$internal:ty] $name:ident [$($life:lifetime)?]
        $($variant:ident $(($($item:ident: $item_ty:ty),*))? $({ $($field:ident: $ty:ty),* })?),* $(,)?
    ) => {
        impl<$($life)?> Wire<$internal> for $name<$($life)?> {
            fn from_internal(value: &$internal) -> Self {
                type Internal<$($life)?> = $internal;
                match value {$(
                    Internal::$variant $(($($item),*))? $({ $($field),* })? => Self::$variant
                        $(($(Wire::from_internal($item)),*))? $({ $($field: Wire::from_internal($field)),* })?,
                )*}
            }

            fn into_internal(self) -> $internal {
                type Internal<$($life)?> = $internal;
                match self {$(
                    Self::$variant $(($($item),*))? $({ $($field),* })? => Internal::$variant
                        $(($($item.into_internal()),*))? $({ $($field: $field.into_internal()),* })?,
                )*}
            }
        }
    };
}
pub(crate) use wire_types;

/// Implements [`Wire`] for external types that represent themselves, or for newtypes around them.
macro_rules! wire_scalars {
    ($($internal:ident($wire:ty)),*) => {$(
        impl Wire<$internal> for $wire {
            fn from_internal(value: &$internal) -> Self {
                value.0
            }

            fn into_internal(self) -> $internal {
                $internal(self)
            }
        }
    )*};
    ($($wire:ty),*) => {$(
        impl Wire<Self> for $wire {
            fn from_internal(value: &Self) -> Self {
                Clone::clone(value)
            }

            fn into_internal(self) -> Self {
                self
            }
        }
    )*};
}
pub(crate) use wire_scalars;

wire_scalars! { bool, u8, u16, u32, u64, &[u8], String, IpAddr, IpNet, SocketAddr }
wire_scalars! { Boot(u64), Epoch(u64), Version(u64), IfIndex(u32), MacAddress([u8; 6]) }

wire_types! {
    pub(crate) enum Family for crate::net::address::Family { V4, V6 }
}

impl Wire<NodeName> for String {
    fn from_internal(name: &NodeName) -> Self {
        name.as_str().to_owned()
    }

    fn into_internal(self) -> NodeName {
        self.into()
    }
}

impl Wire<ServiceKey> for (String, String) {
    fn from_internal(key: &ServiceKey) -> Self {
        (key.namespace().to_owned(), key.name().to_owned())
    }

    fn into_internal(self) -> ServiceKey {
        let (namespace, name) = self;
        ServiceKey::new(namespace, name)
    }
}

impl<T, W: Wire<T>> Wire<Option<T>> for Option<W> {
    fn from_internal(value: &Option<T>) -> Self {
        value.as_ref().map(W::from_internal)
    }

    fn into_internal(self) -> Option<T> {
        self.map(W::into_internal)
    }
}

impl<T, W: Wire<T>> Wire<Vec<T>> for Vec<W> {
    fn from_internal(items: &Vec<T>) -> Self {
        items.iter().map(W::from_internal).collect()
    }

    fn into_internal(self) -> Vec<T> {
        self.into_iter().map(W::into_internal).collect()
    }
}

impl<T: Ord, W: Wire<T> + Ord> Wire<BTreeSet<T>> for BTreeSet<W> {
    fn from_internal(items: &BTreeSet<T>) -> Self {
        items.iter().map(W::from_internal).collect()
    }

    fn into_internal(self) -> BTreeSet<T> {
        self.into_iter().map(W::into_internal).collect()
    }
}

impl<K: Ord, V, WK: Wire<K> + Ord, WV: Wire<V>> Wire<BTreeMap<K, V>> for BTreeMap<WK, WV> {
    fn from_internal(map: &BTreeMap<K, V>) -> Self {
        map.iter()
            .map(|(key, value)| (WK::from_internal(key), WV::from_internal(value)))
            .collect()
    }

    fn into_internal(self) -> BTreeMap<K, V> {
        self.into_iter()
            .map(|(key, value)| (key.into_internal(), value.into_internal()))
            .collect()
    }
}
