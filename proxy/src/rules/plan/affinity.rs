//! The chains of a port with ClientIP session affinity.
//!
//! A client must reach the same pod whichever node its packets enter on. So the nodes must agree on the client's
//! node, and that node must remember the pod. Two nftables sets hold this state (the statements that use them are in
//! parentheses):
//!
//! - On the pod's node, a binding ties the client to its pod (`Bind`, `Bound`, `Unbind`).
//! - On the other nodes, a *record* names that node (`RefreshClient`, `SelectClient`, `RemoveClient`).
//!
//! For example, a new client enters on n1, which selects n3 by a hash and records that ([`Affinity::find_node`]). n3
//! binds the client to a pod, and sends its peers a notice ([`Affinity::pick_pod`]). n2 then records n3 too
//! ([`Affinity::learn`]).
//!
//! If n3 goes silent, it may only be paused, so it is *awaited* for a grace period. Meanwhile n1 and n2 serve the
//! client from another pod, but keep their record of n3. The client therefore returns to its pod if n3 resumes.
//!
//! A node that has just started or was cut off may have missed notices, so a client without a record need not be new.
//! That node starts a search for a node that knows the client.
//!
//! [Glossary](ferrolb_core::glossary): binding, notice, search, selected node.
//!
//! # Reading the rules
//!
//! - A rule runs from left to right. It stops at a statement that does not match, or that cannot add to a full set.
//! - `SelectClient` sets the selected node from the client's record, `Select(Senders)` to the peer that sent the
//!   packet, and `SelectNode` to a given node. `Deselect` clears it.
//! - `IS_LIVE`, `In(Awaited)` and `In(Bindable)` test the selected node. A node is *bindable* while it has a usable pod
//!   of the port. `RefreshClient` creates or renews the client's record of the selected node.
//! - `phase` matches the TTL, in which a peer says why it sent the packet, such as for a notice or a search.
//! - `NoteFull` tells the proxy that a set is full.

use std::net::SocketAddr;
use std::time::Duration;

use super::flows::NOTICE_INTERVAL;
use super::terms::{FROM_PEER, IS_LIVE, NEEDS_SEARCH, RETURN, jump, phase};
use crate::rules::Phase::{Notice, Search};
use crate::rules::Set::{Awaited, Bindable, Bindings, Clients, Senders};
use crate::rules::Statement::{
    Bind, Bound, Deselect, Dnat, In, NotBound, NotIn, NoteFull, RefreshClient, RemoveClient, Select,
    SelectClient, SelectNode, Share, SourcePort, Unbind,
};
use crate::rules::{Chain, FlowHash, Rule, Statement};
use crate::steering::ids::{pod_id, service_id};
use crate::steering::{BINDING_PORT, Protocol, ServicePort, Steering};

/// The hash that picks a client's pod on this node. It has a seed of its own, so that the choice of pod is
/// independent of the choice of node.
const POD_HASH: FlowHash = FlowHash {
    includes_port: false,
    seed: 2,
};

pub(super) struct Affinity<'a> {
    pub(super) port: &'a ServicePort,
    pub(super) timeout: Duration,
    /// The usable endpoints on this node.
    pub(super) local: &'a [SocketAddr],
}

impl Affinity<'_> {
    /// The rules that select the node for a new flow. They try the client's record, then a local binding, and then
    /// `group`, the chain that selects a node by hash. A notice only updates the sets.
    ///
    /// The calling chain forwards the packet, by a verdict map with an entry per node. Many kernels validate every
    /// path through the chains, so using that map in each port's chain would make the rules slow to load.
    pub(super) fn find_node(&self, steering: Steering<'_>, group: Chain) -> Vec<Rule> {
        let service = service_id(self.port);
        let record = || RefreshClient(service, self.timeout);
        let mut rules = self.learn(service);
        rules.extend([
            self.keep_valid_record(service),
            // If there is a record, its node is silent or has no usable pod. Remove the record unless that node is
            // awaited.
            vec![SelectClient(service), NotIn(Awaited), RemoveClient(service)],
            vec![Deselect],
        ]);
        // A client that is bound to a local pod stays on this node.
        for pod in self.pod_ids() {
            rules.push(vec![Bound(pod), SelectNode(steering.host.address), RETURN]);
        }
        // The client is unknown here. If this node has missed notices, a peer may have bound it all the same.
        // Selecting the placeholder `NEEDS_SEARCH` asks the calling chain to start a search.
        if steering.may_have_missed_notices {
            rules.push(vec![SelectNode(NEEDS_SEARCH)]);
            return rules;
        }
        rules.extend([
            // Continue a search that a peer has started.
            vec![phase(Search), SelectNode(NEEDS_SEARCH)],
            // Only the entry node chooses and records the node of a new client.
            vec![FROM_PEER, RETURN],
            vec![jump(group)],
            vec![IS_LIVE, record(), RETURN],
            // With a live node, this rule is reached only if the record did not fit.
            vec![IS_LIVE, NoteFull(Clients)],
        ]);
        rules
    }

    /// Translates a new flow to its client's pod on this node. `notify` is the chain that sends notices.
    pub(super) fn pick_pod(&self, notify: Chain) -> Vec<Rule> {
        let service = service_id(self.port);
        let pods = || (0..).zip(self.local.iter().copied());
        // Matches the clients whose address hashes to the pod with this index.
        let hash_selects = |index: u32| Share(POD_HASH, index..index + 1, self.local.len() as u32);
        let bind = |pod| Bind(self.pod_id(pod), self.timeout);
        let dnat = |pod| Dnat(self.port.frontend.protocol, pod);

        // While the client's own node is awaited, serve the client without binding it.
        let mut rules = vec![vec![SelectClient(service)]];
        for (index, pod) in pods() {
            rules.push(vec![In(Awaited), hash_selects(index), Deselect, dnat(pod)]);
        }
        // Otherwise the client belongs to this node, so remove its record and notify the peers. The set of bindings
        // doubles as a rate limiter: a dummy binding to the Service's ID suppresses further notices until it expires.
        rules.push(vec![Deselect, RemoveClient(service)]);
        rules.push(vec![
            NotBound(service),
            Bind(service, NOTICE_INTERVAL),
            jump(notify),
        ]);
        // A bound client renews its binding.
        for &pod in self.local {
            rules.push(vec![Bound(self.pod_id(pod)), bind(pod), dnat(pod)]);
        }
        // A new client gets one.
        for (index, pod) in pods() {
            rules.push(vec![hash_selects(index), bind(pod), dnat(pod)]);
        }
        // There is no room for a binding. The hash still keeps the client on one pod while the pods stay the same.
        rules.push(vec![NoteFull(Bindings)]);
        for (index, pod) in pods() {
            rules.push(vec![hash_selects(index), dnat(pod)]);
        }
        rules
    }

    /// The rules for notices, which record the sender as the client's node.
    fn learn(&self, service: u32) -> Vec<Rule> {
        let is_udp = self.port.frontend.protocol == Protocol::Udp;
        let from_bindable_node: &[Statement] = &[Select(Senders), In(Bindable)];
        let record_sender: &[Statement] = &[
            RemoveClient(service),
            RefreshClient(service, self.timeout),
            RETURN,
        ];
        // A TCP notice that gets here is a copied SYN, and means that the sender has bound the client. Most UDP
        // notices only say where one flow is. To announce a UDP binding, the peer's proxy sends a notice from the
        // reserved source port `BINDING_PORT`.
        let mut announces_binding = from_bindable_node.to_vec();
        if is_udp {
            announces_binding.insert(0, SourcePort(BINDING_PORT));
        }

        // No notice takes a client away from an awaited node.
        let mut rules = vec![vec![SelectClient(service), In(Awaited), RETURN]];
        // A peer's binding replaces the local binding and the record.
        for pod in self.pod_ids() {
            rules.push([&announces_binding[..], &[Unbind(pod)]].concat());
        }
        rules.push([&announces_binding[..], record_sender].concat());
        // A notice about one UDP flow is weaker evidence: an old flow may remain on n2 after the client was bound to
        // n3. Ignore it if the client has a binding here or a valid record.
        if is_udp {
            for pod in self.pod_ids() {
                rules.push(vec![Bound(pod), RETURN]);
            }
            rules.push(self.keep_valid_record(service));
            rules.push([from_bindable_node, record_sender].concat());
        }
        // A valid notice gets this far only if there was no room for its record.
        rules.push([from_bindable_node, &[NoteFull(Clients)]].concat());
        rules.push(vec![RETURN]);

        for rule in &mut rules {
            rule.insert(0, phase(Notice));
        }
        rules
    }

    /// If the client is recorded on a live, bindable peer, renews the record and returns with that peer selected.
    fn keep_valid_record(&self, service: u32) -> Rule {
        vec![
            SelectClient(service),
            In(Bindable),
            IS_LIVE,
            RefreshClient(service, self.timeout),
            RETURN,
        ]
    }

    fn pod_ids(&self) -> impl Iterator<Item = u32> {
        self.local.iter().map(|pod| self.pod_id(*pod))
    }

    fn pod_id(&self, pod: SocketAddr) -> u32 {
        pod_id(self.port.frontend.vip, pod.ip())
    }
}
