//! The intervals of a node's kubelet and kube-proxy.

#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Timers {
    /// Tests wait less.
    #[default]
    Short,
    Upstream,
}

impl Timers {
    pub(crate) fn kubelet(self) -> &'static str {
        match self {
            Self::Short => {
                "nodeStatusUpdateFrequency: 2s\nnodeLeaseDurationSeconds: 4\n\
                nodeStatusReportFrequency: 1m\nsyncFrequency: 10s"
            }
            Self::Upstream => "",
        }
    }

    pub(crate) fn kube_proxy(self) -> &'static str {
        match self {
            Self::Short => "minSyncPeriod: 100ms, syncPeriod: 30s",
            Self::Upstream => "minSyncPeriod: 1s, syncPeriod: 30s",
        }
    }
}
