//! What happened to each connection of a client.

use std::fmt;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use crate::lab::traffic;

/// One client's traffic to one VIP.
#[derive(Clone, Debug)]
pub struct Flow {
    /// The VIP.
    pub vip: IpAddr,
    /// The external traffic policy of its Service.
    pub policy: &'static str,
    /// Where the client is.
    pub client: &'static str,
}

/// The history of a flow.
#[derive(Clone, Debug)]
pub struct FlowLog {
    /// The flow.
    pub flow: Flow,
    /// In the order of their start.
    pub(super) attempts: Vec<Attempt>,
    pub(super) connections: Vec<Connection>,
}

/// The pod that served a connection.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Pod {
    pub(super) name: String,
    pub(super) node: String,
    /// Whether it saw the client's own address.
    pub(super) sees_client: bool,
}

/// A new connection with one request.
pub(super) type Attempt = traffic::Attempt<Result<Arc<Pod>, ErrorKind>>;

/// A held connection.
#[derive(Clone, Debug)]
pub(super) struct Connection {
    pub(super) pod: Arc<Pod>,
    /// The client's port.
    pub(super) port: u16,
    pub(super) opened: Instant,
    /// When the last answered request was sent.
    pub(super) confirmed: Instant,
    /// When it ended, with the error unless the client closed it.
    pub(super) ended: Option<(Instant, Option<ErrorKind>)>,
}

impl Attempt {
    pub(super) fn pod(&self) -> Option<&Pod> {
        self.outcome.as_ref()?.as_deref().ok()
    }
}

impl FlowLog {
    #[cfg(test)]
    pub(super) const fn new(flow: Flow) -> Self {
        Self {
            flow,
            attempts: Vec::new(),
            connections: Vec::new(),
        }
    }

    /// The start of each attempt that has ended, and whether it succeeded.
    pub(crate) fn ended_attempts(&self) -> impl Iterator<Item = (Instant, bool)> {
        let attempts = self.attempts.iter();
        attempts.filter_map(|attempt| Some((attempt.started, attempt.outcome.as_ref()?.is_ok())))
    }
}

impl fmt::Display for Flow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (policy {}, {} client)", self.vip, self.policy, self.client)
    }
}
