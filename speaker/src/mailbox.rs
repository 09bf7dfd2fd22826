//! A single-slot channel that keeps the latest value, however slow the receiver is.
//!
//! Unlike a `watch` channel it moves the value, so a map of 10,000 VIPs crosses threads without a copy.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// Holds at most one pending value. Clones share the slot.
#[derive(Debug)]
pub struct Mailbox<T> {
    shared: Arc<Shared<T>>,
}

#[derive(Debug)]
struct Shared<T> {
    /// The lock is held for a move or a merge, never across an await.
    slot: Mutex<Option<T>>,
    filled: Notify,
}

impl<T> Mailbox<T> {
    /// An empty slot.
    pub fn new() -> Self {
        Self {
            shared: Arc::new(Shared {
                slot: Mutex::new(None),
                filled: Notify::new(),
            }),
        }
    }

    /// Replaces the pending value.
    pub fn put(&self, value: T) {
        *self.shared.slot.lock() = Some(value);
        self.shared.filled.notify_one();
    }

    /// Updates the pending value, starting from the default if there is none.
    pub fn merge(&self, add: impl FnOnce(&mut T))
    where
        T: Default,
    {
        add(self.shared.slot.lock().get_or_insert_default());
        self.shared.filled.notify_one();
    }

    /// Takes the pending value, if any.
    pub(crate) fn try_take(&self) -> Option<T> {
        self.shared.slot.lock().take()
    }

    /// Waits for a value and takes it. Cancel safe.
    pub async fn take(&self) -> T {
        loop {
            let filled = self.shared.filled.notified();
            if let Some(value) = self.try_take() {
                return value;
            }
            filled.await;
        }
    }
}

impl<T> Default for Mailbox<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> Clone for Mailbox<T> {
    fn clone(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_newest_value_is_taken_once() {
        let mailbox = Mailbox::new();
        mailbox.put(1);
        mailbox.put(2);
        assert_eq!(mailbox.take().await, 2);
        let waiting = tokio::spawn({
            let mailbox = mailbox.clone();
            async move { mailbox.take().await }
        });
        tokio::task::yield_now().await;
        mailbox.put(3);
        assert_eq!(waiting.await.expect("no panic"), 3);
    }

    #[tokio::test]
    async fn merge_updates_the_pending_value() {
        let mailbox = Mailbox::<Vec<i32>>::new();
        mailbox.merge(|values| values.push(1));
        mailbox.merge(|values| values.push(2));
        assert_eq!(mailbox.take().await, [1, 2]);
        mailbox.merge(|values| values.push(3));
        assert_eq!(mailbox.take().await, [3]);
    }
}
