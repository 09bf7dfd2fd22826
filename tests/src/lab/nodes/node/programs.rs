//! Stops or suspends a node's programs and pods, while its kernel and their rules stay.

use anyhow::Result;
use nix::sys::signal::Signal;

use super::{Node, NodeKind};
use crate::lab::nodes::app::AppPod;

/// A part of what runs on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    /// The kubelet or its stand-in, and kube-proxy. Both are only ever suspended.
    Kubelet,
    /// The application's servers. On a pod node, every pod.
    Pods,
    /// `ferrolb-proxy`.
    Proxy,
    /// `ferrolb-speaker`.
    Speaker,
}

impl Node {
    /// Suspends a program of a process node.
    pub fn freeze(&self, program: Program) -> Result<()> {
        match program {
            Program::Speaker => self.freeze_speaker(),
            _ => self.signal(program, Signal::SIGSTOP),
        }
    }

    /// Undoes [`Node::freeze`].
    pub fn thaw(&self, program: Program) -> Result<()> {
        match program {
            Program::Speaker => self.thaw_speaker(),
            _ => self.signal(program, Signal::SIGCONT),
        }
    }

    /// Ends a program, as a shutdown does. Kubernetes is not told.
    pub async fn stop(&self, program: Program) -> Result<()> {
        match (self.site.kind, program) {
            (NodeKind::Pods, Program::Kubelet) => self.pod_node().signal_kubelet(Signal::SIGSTOP),
            (NodeKind::Pods, _) => self.pod_node().signal_pods(Signal::SIGTERM),
            (_, Program::Kubelet) => self.freeze(program),
            (_, Program::Pods) => self.signal(program, Signal::SIGKILL),
            (_, Program::Proxy) => self.term_datapath().await,
            (_, Program::Speaker) => self.term_speaker().await,
        }
    }

    /// Undoes [`Node::stop`] on a process node, and also [`Node::remove_pod_networks`].
    pub fn start(&self, program: Program) -> Result<()> {
        match program {
            Program::Kubelet => self.thaw(program),
            Program::Proxy => self.start_datapath(),
            Program::Speaker => self.start_speaker(),
            Program::Pods => {
                let netns = self.netns()?;
                self.remove_pod_networks()?;
                let pods = &mut self.state.lock().pods;
                pods.iter_mut()
                    .try_for_each(|pod| pod.start(&self.site.home, &self.site.artifacts, &netns))
            }
        }
    }

    /// Kills the application's servers and removes their interfaces. Kubernetes is not told.
    pub fn remove_pod_networks(&self) -> Result<()> {
        self.state.lock().pods.iter_mut().try_for_each(AppPod::stop)
    }

    fn signal(&self, program: Program, signal: Signal) -> Result<()> {
        match program {
            Program::Kubelet => self
                .running()?
                .programs
                .iter()
                .try_for_each(|process| process.signal(signal)),
            Program::Pods => self
                .state
                .lock()
                .pods
                .iter()
                .try_for_each(|pod| pod.signal(signal)),
            Program::Proxy => self.with_datapath(|proxy| proxy.signal(signal)),
            Program::Speaker => self.speaker()?.signal(signal),
        }
    }
}
