//! The upstream control plane, an image registry, and Kubernetes' own objects.

pub(super) mod control_plane;
pub(super) mod etcd;
pub mod registry;
pub(super) mod workload;
pub mod writes;
