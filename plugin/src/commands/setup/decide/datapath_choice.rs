//! Whether the values turn the datapath on, which the choice of its other values depends on.

pub(super) const ENABLED: &str = "datapath.enabled";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Datapath {
    On,
    /// The values have it as a comment.
    Offered,
    Off,
}
