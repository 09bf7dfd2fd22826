//! Routes the inputs of [`Ownership`](super::Ownership) to its components.
//!
//! A handler updates the components and queues the VIPs that may be affected. `reconcile` then decides what happens to
//! each of those VIPs.
//!
//! | Module | Input |
//! |---|---|
//! | `cluster` | Kubernetes objects, and this node's interfaces |
//! | `gossip` | Membership events, and the peers' messages |
//! | `health` | The findings of health checks |
//! | `lan` | ARP and NDP traffic for owned VIPs |
//! | `lifecycle` | This speaker's startup, stalls and exit |
//! | `timeouts` | Timers |

mod cluster;
mod gossip;
mod health;
mod lan;
mod lifecycle;
mod timeouts;
