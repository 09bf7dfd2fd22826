//! The chains of a port with session affinity.
//!
//! The pod's node binds the client to its pod, and the other nodes record that node. While it is awaited, they
//! serve the client without binding it, so that it returns to its pod after a pause.

use std::net::SocketAddr;
use std::time::Duration;

use super::flows::NOTICE_INTERVAL;
use super::terms::{ANY_HOLDER, FROM_PEER, IS_LIVE, RETURN, jump, phase};
use crate::rules::Phase::{Notice, Search};
use crate::rules::Set::{Awaited, Bindable, Bindings, Clients, Senders};
use crate::rules::Statement::{
    Bind, Bound, Deselect, Dnat, In, NotBound, NotIn, NoteFull, RefreshClient, RemoveClient, Select,
    SelectClient, SelectNode, Share, SourcePort, Unbind,
};
use crate::rules::{Chain, FlowHash, Rule};
use crate::steering::ids::{pod_id, service_id};
use crate::steering::{BINDING_PORT, Protocol, ServicePort, Steering};

/// Independent of the hashes that have selected the node.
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
    /// Records a notice, or selects the node of a new flow's client. It jumps to no chain with a verdict map, because
    /// many kernels validate every path through the chains.
    pub(super) fn find(&self, steering: Steering<'_>, group: Chain) -> Vec<Rule> {
        let (service, own) = (service_id(self.port), steering.host.address);
        let record = || RefreshClient(service, self.timeout);
        let mut rules = self.learn();
        rules.extend([
            vec![SelectClient(service), In(Bindable), IS_LIVE, record(), RETURN],
            vec![SelectClient(service), NotIn(Awaited), RemoveClient(service)],
            vec![Deselect],
        ]);
        rules.extend(self.pods().map(|pod| vec![Bound(pod), SelectNode(own), RETURN]));
        if steering.lacks_notices {
            rules.push(vec![SelectNode(ANY_HOLDER)]);
        } else {
            rules.extend([
                vec![phase(Search), SelectNode(ANY_HOLDER)],
                vec![FROM_PEER, RETURN],
                vec![jump(group)],
                vec![IS_LIVE, record(), RETURN],
                vec![IS_LIVE, NoteFull(Clients)],
            ]);
        }
        rules
    }

    /// Translates to the client's pod. The choice depends only on the client's address, so that it also holds while
    /// there is no room for a binding.
    pub(super) fn pick(&self, notify: Chain) -> Vec<Rule> {
        let service = service_id(self.port);
        let (mut meanwhile, mut overflow) =
            (vec![vec![SelectClient(service)]], vec![vec![NoteFull(Bindings)]]);
        let (mut bound, mut unbound) = (Vec::new(), Vec::new());
        for (index, pod) in (0..).zip(self.local) {
            let share = || Share(POD_HASH, index..index + 1, self.local.len() as u32);
            let (id, dnat) = (self.id(*pod), || Dnat(self.port.frontend.protocol, *pod));
            meanwhile.push(vec![In(Awaited), share(), Deselect, dnat()]);
            bound.push(vec![Bound(id), Bind(id, self.timeout), dnat()]);
            unbound.push(vec![share(), Bind(id, self.timeout), dnat()]);
            overflow.push(vec![share(), dnat()]);
        }
        // A brief binding to the Service's own ID limits the rate of notices.
        let announce = vec![
            vec![Deselect, RemoveClient(service)],
            vec![NotBound(service), Bind(service, NOTICE_INTERVAL), jump(notify)],
        ];
        [meanwhile, announce, bound, unbound, overflow].concat()
    }

    /// A copied datagram may belong to a session that is older than the client's binding, so it moves no client.
    fn learn(&self) -> Vec<Rule> {
        let (service, is_udp) = (
            service_id(self.port),
            self.port.frontend.protocol == Protocol::Udp,
        );
        let record = || RefreshClient(service, self.timeout);
        let (any, replace) = (
            [Select(Senders), In(Bindable)],
            [RemoveClient(service), record(), RETURN],
        );
        let about_binding = [is_udp.then_some(SourcePort(BINDING_PORT)).as_slice(), &any].concat();
        let mut rules = vec![vec![SelectClient(service), In(Awaited), RETURN]];
        rules.extend(
            self.pods()
                .map(|pod| [&about_binding[..], &[Unbind(pod)]].concat()),
        );
        rules.push([&about_binding[..], &replace].concat());
        if is_udp {
            rules.extend(self.pods().map(|pod| vec![Bound(pod), RETURN]));
            rules.push(vec![
                SelectClient(service),
                In(Bindable),
                IS_LIVE,
                record(),
                RETURN,
            ]);
            rules.push([&any[..], &replace].concat());
        }
        rules.extend([[&any[..], &[NoteFull(Clients)]].concat(), vec![RETURN]]);
        rules.iter_mut().for_each(|rule| rule.insert(0, phase(Notice)));
        rules
    }

    fn pods(&self) -> impl Iterator<Item = u32> {
        self.local.iter().map(|pod| self.id(*pod))
    }

    fn id(&self, pod: SocketAddr) -> u32 {
        pod_id(self.port.frontend.vip, pod.ip())
    }
}
