//! Storage for state that few VIPs have.

/// A value that occupies only a null pointer while it equals its default.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sparse<T>(Option<Box<T>>);

impl<T: Default + PartialEq> Sparse<T> {
    /// The value, unless it is the default.
    pub(crate) fn get(&self) -> Option<&T> {
        self.0.as_deref()
    }

    /// Passes the value to a closure, and stores it afterwards unless it equals the default.
    pub(crate) fn update<R>(&mut self, update: impl FnOnce(&mut T) -> R) -> R {
        let mut value = self.0.take().map_or_else(T::default, |boxed| *boxed);
        let result = update(&mut value);
        self.0 = (value != T::default()).then(|| Box::new(value));
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stores_only_non_default_values() {
        let mut sparse = Sparse::<u8>::default();
        sparse.update(|value| *value += 2);
        assert_eq!(sparse.get(), Some(&2));
        sparse.update(|value| *value -= 2);
        assert_eq!(sparse.get(), None);
    }
}
