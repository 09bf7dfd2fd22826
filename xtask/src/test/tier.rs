//! The test tiers as nextest filters. A test's module path or target name determines its tier.

use clap::ValueEnum;

/// One tier. `docs/contributing/testing.md` says what belongs in each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Tier {
    /// One function or state machine.
    Unit,
    /// Random input, compared with a simple model.
    Property,
    /// Several state machines under faults, in virtual time.
    Model,
    /// A component against a scripted in-process API server.
    Scripted,
    /// The CRDs and the controller against a real API server.
    Api,
    /// The binaries in network namespaces, checked by the packet oracle.
    Lab,
    /// The chart on nodes with real kubelets.
    Cluster,
}

impl Tier {
    pub(super) const fn needs_cluster(self) -> bool {
        matches!(self, Self::Api | Self::Lab | Self::Cluster)
    }

    /// The nextest filterset that selects the tier.
    pub(super) fn filterset(self) -> String {
        let in_module = |words: &str| format!(r"(test(/(^|::|_)({words})(_\w+)?::/) - binary(e2e))");
        let end_to_end = |module: &str| format!("binary(e2e) & test(/^{module}::/)");
        match self {
            Self::Unit => {
                let others = [Self::Property, Self::Model, Self::Scripted].map(Self::filterset);
                format!("not (binary(e2e) | {})", others.join(" | "))
            }
            Self::Property => in_module("properties"),
            Self::Model => format!(
                "binary(*_model) | binary(allocator) & test(/^(exhaustive|crashes)::/) | {}",
                in_module("model|simulation")
            ),
            Self::Scripted => in_module("scripted"),
            Self::Api => end_to_end("api"),
            Self::Lab => end_to_end("lab"),
            Self::Cluster => end_to_end("cluster"),
        }
    }
}
