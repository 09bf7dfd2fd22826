//! Every reason code, with its usual severity, its meaning and its fix.
//!
//! `docs/reasons.md` is generated from this table, so keep the texts short. A released code keeps its spelling.
//! `Name = "Code"` sets a code that differs from the name, or that has a second meaning elsewhere.

use super::Severity;
use super::macros::reasons;

reasons! {
    "Allocation":
    "The Service's `ferrolb.io/AddressAssigned` condition, and its Events. The message names the pools that were tried." {
        Assigned: Info, "The request is met.";
        NoPool: Error, "No pool exists.", "Create one.";
        NoAutoAssignPool: Error, "No pool has autoAssign.", "Enable it, or request a pool.";
        PoolNotFound: Error, "The requested or recorded pool is missing.",
            "Correct ferrolb.io/address-pool, or restore the pool.";
        PoolExhausted: Error, "No address is free.", "Add addresses, or wait out a quarantine.";
        PoolInvalid: Error, "The pool has an invalid entry.", "See its Ready condition.";
        NotAdmitted: Error, "The pool admits other namespaces or labels.",
            "Change the pool or its allocation.";
        QuotaExceeded: Error, "The namespace reached maxPerNamespace.", "Raise it, or delete a Service.";
        InvalidAddress: Error, "The request is not one address per family.", "Correct it.";
        ConflictingRequest: Error, "The annotation and spec.loadBalancerIP disagree.", "Remove one.";
        AddressNotInPool: Error, "No pool contains the address.", "Change the request or a pool.";
        AddressInOtherPool: Error, "The requested pool lacks the requested address.",
            "Correct either annotation.";
        AddressesInTwoPools: Error, "The IPv4 and IPv6 addresses are in different pools.", "Use one pool.";
        AddressInUse: Error, "The address is allocated, quarantined, an external IP, a BGP peer or next hop, or the control plane VIP.",
            "Request another, or wait.";
        AddressReserved: Error, "The address is reserved, not for this Service.",
            "Request another, or edit reservedFor.";
        SharingRefused: Error, "Ports, traffic policies or namespaces are incompatible.",
            "Align them, or stop sharing.";
        ReservationOutsidePool: Error, "The reserved address is outside the pools, or the claim's spec.pool.",
            "Correct either.";
        SeveralReservations: Error, "The Service has two reservations in one family.", "Remove one.";
        RequestOverridden: Error, "A reservation overrides the request.", "Remove either.";
        FamilyMismatch: Error, "The request does not match spec.ipFamilies.", "Correct either.";
        SingleClusterIp = "SingleClusterIP": Error, "Dual stack is required, with one cluster IP.",
            "Enable dual stack in the cluster.";
        NoDualStackPool: Error, "No pool has both families.", "Put both in one.";
        ClaimRejected: Error, "The API server rejected the claim.",
            "Fix the named policy, webhook or role, or upgrade the CRDs.";
        StatusContested: Error, "Another controller keeps overwriting the status.",
            "Disable it, or use classes.";
    }

    "Renumbering":
    "The Service's `ferrolb.io/Renumbered` condition says [why its address changed](allocation.md#why-an-address-changed), with a reason above or one of these." {
        RequestChanged: Info, "The former address no longer matched the request.";
        PoolChanged: Info, "Its pool could not supply all addresses.";
        AddressConflict: Warning, "Another host uses the address. Also an Event.", "Exclude it in the pool.";
    }

    "Pools":
    "A pool's `Ready` and `Overlap` conditions." {
        Valid: Info, "All entries are valid.";
        HostBitsSet: Warning, "An entry such as 192.168.1.200/24 covers its whole subnet.", "Write a range.";
        InvalidEntry: Error, "An entry is invalid.", "Correct it.";
        Unreadable: Error, "The object cannot be parsed. Allocated addresses stay.",
            "Correct or delete the object.";
        NoOverlap: Info, "Nothing overlaps.";
        Overlap: Warning, "Another pool has the same addresses.", "Make the ranges disjoint.";
        NodeAddress: Warning, "The pool mixes a Node's address with others.", "Exclude it.";
        SubnetAddress: Warning, "It includes a network, broadcast or subnet-router address of an announced subnet.",
            "Use exclude or avoidBuggyIPs.";
    }

    "Events":
    "Events that no condition accompanies." {
        UnknownAnnotation: Warning, "An annotation key is unknown or misspelled.", "Use the suggested key.";
        InvalidAnnotation: Warning, "ferrolb.io/datapath is not true, false or a step, or ferrolb.io/check-ports is not true or false.", "Correct it.";
        AnnotationIgnored: Warning, "A Cilium or kube-vip annotation, or masquerade under policy Local, has no effect.",
            "Replace or remove it.";
        ExternalIPIgnored: Warning, "An entry of spec.externalIPs is not allocated to the Service.",
            "Use ferrolb.io/load-balancer-ips.";
        StatusRejected: Warning, "The API server rejected a Service's status.", "See the message.";
        ClaimContested: Warning, "Another client keeps overwriting the claim.", "Stop it.";
        GossipSecretRestored: Warning, "The deleted gossip Secret was restored.", "To rotate keys, edit it.";
        GossipKeyGenerated: Warning, "The missing gossip Secret got a new key.", "Wait for its delivery.";
        NoSpeakerPods: Warning, "No speaker pod has existed for 10 s.", "Allow privileged pods.";
        Announced: Info, "An unannounced address has recovered.";
    }

    "Unannounced addresses":
    "The `Announced` and `Conflict` conditions of claims, and `ferrolb.io/Announced` on Services. `explain` and a speaker's `/debug/state` give these for single nodes." {
        NoAdvertisement: Error, "The pool is missing, or no layer2 entry or BGPAdvertisement selects the Service.",
            "Restore the pool, add an entry, or label the Service to match the serviceSelectors. For BGP, create a BGPPeer and a BGPAdvertisement. If another program advertises the pool, annotate it with ferrolb.io/advertised-externally=true.";
        NoBGPSession: Error, "The node has no established session that carries the address's IP family.",
            "Check the BGPPeers and BGPAdvertisements. `kubectl describe nodestates` shows the last error of each session.";
        NodeNotSelected: Error, "The pool's nodeSelectors, or the Service's service.cilium.io/node or node-selector, do not match the node.",
            "Correct them, or label a node.";
        InvalidSelector: Error, "One of the pool's selectors is invalid.", "Correct it.";
        NoInterface: Error, "No working interface matches the pool's interfaces, or has the address's subnet or a default route.",
            "Correct the pool's spec.layer2[].interfaces, or bring the link up.";
        NoLocalEndpoint: Error, "externalTrafficPolicy is Local, and the node has no ready endpoint.",
            "Run a pod on an eligible node, or set the policy to Cluster.";
        SpeakerDown: Error, "The node has no ready speaker pod.",
            "Check those nodes and their ferrolb-speaker pods.";
        NoEligibleNode: Error, "The nodes' state rules them out.",
            "Check the Nodes' conditions and the pool's spec.layer2[].nodeSelectors.";
        NoSpeaker: Error, "No speaker has reported on it.",
            "Check that the ferrolb-speaker pods are ready, up to date and can reach the API server.";
        NoSpeakerReady: Error, "No speaker pod is ready.",
            "Check the ferrolb-speaker DaemonSet, its pods and their nodes.";
        InUse: Error, "Another host had the address first.",
            "Remove it from that host, or request a different address.";
        ForeignHost: Error, "Another host also uses it. The condition clears after 30 quiet minutes, or later above 500 VIPs.",
            "Find its MAC address in your router's client list. Change its address, or exclude that in the pool.";
    }

    "Why a node does not announce a VIP":
    "Besides those above, in `explain`, `/debug/state` and logs." {
        OtherOwner: Info, "Another node owns it.";
        Waiting: Info, "A higher-ranked candidate goes first.";
        Probing: Info, "The conflict probe is running.";
        NoHolder: Info, "No Service has the address.";
        NoClaim: Info, "The claim is gone.";
        NodeUnknown: Info, "The Node does not exist.";
        NodeExcluded: Info, "The node has the label node.kubernetes.io/exclude-from-external-load-balancers.";
        NodeDrained: Info, "The node is drained. To end that, run kubectl ferrolb undrain.";
        NetworkUnavailable: Info, "The node has the condition NetworkUnavailable.";
        OtherNodesAddress: Info, "The address belongs to another node.";
        NotSynced: Info, "The speaker is syncing after a start, stall or link change.";
        ViewOutdated: Info, "A peer has seen the claim deleted.";
        Draining: Info, "The speaker is shutting down.";
        OwnerUnheard: Info, "Another node answers, but its gossip does not arrive.";
    }

    "Why a VIP moved":
    "A claim's `status.lastMove.reason`, logs and metrics." {
        Unowned: Info, "The VIP was new or released, or the speakers restarted.";
        NodeDown: Info, "The owner stopped responding.";
        Leave: Info, "The owner's speaker shut down.";
        Drain: Info, "The owner was drained or excluded.";
        Ineligible: Info, "The owner stopped being a candidate.";
        Preferred: Info, "The pool prefers the new owner, or that node has a pod of the Service.";
        Requested: Info, "ferrolb.io/move-to names the new owner.";
        Rebalanced: Info, "ferrolb.io/rebalance moved it.";
        Healed: Info, "Two owners met, and one remained.";
        Gone: Info, "The claim lost its Services.";
        OfferFailed: Info, "A handover timed out, and the owner stayed.";
        FloorRaised: Info, "The owner learned of a higher epoch.";
    }

    "Node faults":
    "A [NodeState's faults](troubleshooting.md#node-faults), and the label of `ferrolb_speaker_unconfirmed_checks_total`." {
        NodeAddressMissing: Warning, "No interface has the Node's InternalIP, so other nodes cannot reach this one at it.",
            "Restore the address, or restart the kubelet with the new one. Give nodes static addresses.";
        InterfaceFailed: Warning, "The speaker has no packet sockets for these interfaces.",
            "See interface_failed in its log. If the reason is NoSocket, raise speaker.maxInterfaces.";
        ProxyUnhealthy: Warning, "The node's service proxy is unhealthy, so it is only a last resort.",
            "Check the proxy's pod. proxy_unhealthy in the speaker's log names the URL.";
        GossipKeyMismatch: Error, "The speaker cannot decrypt gossip from these peers.",
            "Give all speakers the same gossip key, or finish its rotation.";
        GossipUnreadable: Error, "The speaker cannot decode gossip from these peers.",
            "Run the same release on all nodes.";
        GossipBlocked: Error, "The speaker receives no UDP gossip from these peers, and falls back to Ethernet frames.",
            "Open the gossip port, by default UDP 7979, between all nodes, and check their InternalIPs.";
        GossipUnstable: Warning, "These peers repeatedly time out, which can move their addresses.",
            "Look for packet loss, CPU starvation and restarts. Only the failover profile auto waits for a stalled speaker; balanced suits a network that loses packets.";
        KernelAnswers: Warning, "The kernel answers for the load balancer addresses on these links, regardless of their owner.",
            "Enable strictARP if kube-proxy runs in IPVS mode. Otherwise remove the addresses from the links.";
        DhcpConflict: Warning, "A DHCP server leased these pool addresses within the last hour.",
            "Shrink the DHCP range or the pool.";
        BgpSessionDown = "BGPSessionDown": Warning, "The BGP sessions with these peers are down, so their routers send this node no traffic.",
            "See lastError in the NodeState's bgp list.";
        Unanswered: Warning, "The node's ARP or NDP replies for the address do not arrive, but another node's do. The address stays away from it.",
            "Look for a filter on the node's link: Wi-Fi, a hypervisor's IP filter, ARP inspection or MLD snooping.";
        OtherNode: Warning, "Another node answers ARP or NDP for the address too, so clients alternate between the nodes.",
            "Remove the address from any CiliumL2AnnouncementPolicy or other load balancer. Enable strictARP if kube-proxy runs in IPVS mode.";
    }

    "Datapath":
    "The Service's `ferrolb.io/Datapath` condition. Its message has the [node and the full advice](troubleshooting.md#a-service-is-off-the-direct-path)." {
        Direct: Info, "Connections are steered, with the client's address.";
        Masqueraded: Warning, "Connections are steered and masqueraded.", "This is no fault if datapath.masquerade asks for it. Otherwise see the cause in the message.";
        Pinned: Info, "ferrolb.io/datapath names a step.";
        Disabled: Info, "ferrolb.io/datapath is false or invalid.";
        TopologyHints: Info, "Only kube-proxy follows topology hints.",
            "To use the datapath, remove spec.trafficDistribution and the annotation service.kubernetes.io/topology-mode.";
        StatefulFirewall: Warning, "A firewall between the nodes, such as Proxmox's, sees only one direction.",
            "Turn it off on the nodes' network devices, or let it accept packets in the state INVALID (Proxmox: nf_conntrack_allow_invalid).";
        SourceFilter: Warning, "A hypervisor or switch drops packets with a client's address.",
            "Allow the nodes to send from any address. On a second network, also check that their ports carry the VLAN.";
        OutputFilter: Warning, "The node's egress policy, or the queueing discipline fq, drops the packets that it forwards.",
            "Accept packets in the state UNTRACKED in the node's output chain. If the proxy logs qdisc_drops, replace fq with fq_codel.";
        ProbesUnavailable: Warning, "ferrolb-proxy lacks NET_RAW.",
            "Add it beside NET_ADMIN, also in datapath.securityContext if that lists capabilities, and allow it in any admission policy.";
        ForwardFilter: Warning, "Docker, ufw, a NetworkPolicy or strict rp_filter drops clients' packets.",
            "Allow traffic from the clients to the pods, or set rp_filter to 2.";
        PodRoute: Warning, "The pod replies through a second interface, or a NetworkPolicy drops requests.",
            "Route the clients' networks through the pod's default interface, or admit the clients in the policy.";
        NodeRoute: Warning, "Tailscale, another VPN or a default route on another interface takes the replies.",
            "Route the clients' networks over the LAN, for example with tailscale set --accept-routes=false.";
        ConnectionsFail: Warning, "Handshakes through the node do not finish.",
            "Allow replies from the VIP through every node. Only an outdated ferrolb-proxy steps down for this.";
        NotOnSegment: Warning, "The pod's node has no address on the VIP's network.",
            "Give it an address on that network or VLAN, or run the pods on nodes that have one.";
        ProxyUnreachable: Warning, "The pod's node answers no probes.",
            "Run ferrolb-proxy there, on the same segment, and open UDP 7978.";
        TooManyNodes: Warning, "An outdated ferrolb-proxy runs, and reaches only the 32 oldest Nodes.",
            "Finish the upgrade.";
        NoEndpoints: Warning, "The Service has no ready endpoint in a family.",
            "Check its pods and selector.";
        ExternalEndpoint: Warning, "An endpoint is on no node, so only kube-proxy reaches it.";
        UnsupportedProtocol: Warning, "kube-proxy serves an SCTP port, or a whole Service with an FTP or TFTP port.";
        InvalidSourceRange: Warning, "A source range is not a CIDR.", "Write a CIDR such as 10.0.0.0/8.";
        ProxyNotRunning: Warning, "The owner's ferrolb-proxy has not reported for a minute.",
            "Check its ferrolb-proxy pod.";
        OtherInterface: Warning, "The VIP's interface is not steered.",
            "Give the nodes an address in the VIP's subnet on that interface, or remove it from the pool's interfaces.";
        NoNodeAddress: Warning, "The owner or a pod's node has no InternalIP of that family on Ethernet.",
            "Set the kubelet's --node-ip to one static address of each family. If the IPv6 prefix can change, use a unique local address.";
        EbpfDatapath: Warning, "Cilium or Calico takes packets before nftables, or sends replies past it.",
            "With Cilium, see the Cilium section of the datapath manual for the modes that can be steered. With Calico, disable the datapath.";
        RulesRejected: Warning, "The kernel is older than 5.9, lacks a module or runs in unprivileged LXC.",
            "See rules_rejected in the log of that node's proxy.";
        ReportTruncated: Warning, "The owner's Lease is full, at about 150 stepped-down Services or 2,000 other fallbacks.";
        Unknown: Warning, "The cause is unknown, as when ferrolb-proxy is newer than the controller.",
            "Finish the upgrade.";
    }

    "BGP sessions":
    "A session's `lastError` in the NodeState, logs and metrics." {
        ConnectionRefused: Error, "The router refused the connection.",
            "Enable BGP on the router and add this node's address as a neighbor. `kubectl ferrolb router frr` or `bird` prints the configuration.";
        WrongPeerASN: Error, "The router has another AS number.", "Set the BGPPeer's spec.asn to it.";
        WrongLocalASN: Error, "The router rejected the node's AS number.",
            "Set the BGPPeer's spec.localASN to the router's remote-as, or change that.";
        WrongPassword: Error, "The router is up, but ignores the connection.",
            "Use the same password on the router and in the Secret ferrolb-bgp, under the BGPPeer's spec.passwordKey, or none on both. If they match, allow BGP in the firewall.";
        PasswordMissing: Error, "No usable password was found.",
            "Add one of 1 to 80 bytes to the Secret ferrolb-bgp in FerroLB's namespace, or correct the BGPPeer's spec.passwordKey.";
        Unreachable: Error, "The router answers on neither BGP's port nor port 9.",
            "Check spec.address and the route to it. A firewall such as OPNsense also hides a stopped BGP daemon or a wrong password.";
        HoldTimerExpired: Error, "The router fell silent.",
            "Check the router and the link, or raise the BGPPeer's spec.holdTimeSeconds.";
        BfdDown: Error, "The router's BFD packets stopped.",
            "Check the router and the link, or raise the intervals in the BGPPeer's spec.bfd.";
        ConnectionLost: Error, "The connection was closed or reset.",
            "The node reconnects. If this repeats, see the router's log.";
        Notification: Error, "The router ended the session.",
            "The node reconnects. If this repeats, see the router's log.";
        ProtocolError: Error, "The router sent an invalid message.",
            "Check the BGPPeer's spec.address and spec.port, and the router's log.";
        SendStalled: Error, "The router stopped reading.", "Check the router's load, and the path's MTU.";
        NoCommonFamily: Error, "The router accepts none of the families.",
            "Activate one for this neighbor, or change the BGPPeer's spec.families.";
        NoNextHop: Warning, "The session is up, without a next hop for one family.",
            "Give the node such an address on its interface to the router, or limit the BGPPeer's spec.families.";
        TooManyCommunities: Error, "A route with over 330 communities is withheld.",
            "Shorten spec.communities in its BGPAdvertisements.";
        InvalidConfig: Error, "An object is invalid, or the node lacks its sourceAddress or TCP MD5.",
            "Correct the field that the message names.";
    }

    "Control plane VIP":
    "`ferrolb_control_plane_fault`, the pod's log and `/debug/state`. The plugin adds those from `SeveralOwners` on." {
        ControlPlaneNoInterface = "NoInterface": Error, "The node has no working interface for the control plane address.",
            "Check the link and --interface. It needs another address of the same IP family. The pod's log lists the interfaces.";
        AddressOffLink: Warning, "The control plane address is not a host address in a subnet of the node's interface.",
            "Choose a free address in the nodes' subnet, or route this one to their LAN and pass --interface.";
        ControlPlaneConflict = "AddressConflict": Error, "Another host or program also uses the control plane address.",
            "To replace kube-vip or keepalived, pass --take-over, then remove that program and the address that it left on the interface. Otherwise choose a free address, and give all control plane nodes the same key.";
        CertificateMismatch: Warning, "The API server's certificate lacks the control plane address, so clients that connect by IP address reject it.",
            "Add the address to apiServer.certSANs (kubeadm) or tls-san (k3s, RKE2), and renew the certificate.";
        ControlPlaneKeyMismatch = "GossipKeyMismatch": Error, "The node cannot decrypt gossip from another control plane node.",
            "Copy the same key file to all of them.";
        DeliveryFailed: Error, "The kernel rejected the nftables rules, so other nodes are preferred.",
            "Check that it has nftables with NAT and reject. The pod's log has the error.";
        ReadinessUnknown: Warning, "The API server refuses the readiness check, so the address can stay with one that cannot serve.",
            "On k3s, RKE2 and Talos, print the manifest with --daemonset. Otherwise allow anonymous access to /readyz.";
        ApiServerNotListening: Error, "The API server does not listen on the IP family of a control plane address.",
            "Set its --bind-address to ::, or remove that address from the manifest.";
        PortNotMapped: Error, "Another program, such as HAProxy, serves a port of the control plane address that would stop working.",
            "If the port in the pod's log leads to the API servers, pass it as --endpoint-port. Otherwise let the program listen on all addresses. Keep kube-vip or keepalived running until then.";
        SeveralOwners: Error, "Several nodes announce it.", "Use one key and LAN, and allow UDP 7975.";
        PeersMissing: Error, "A pod has no gossip contact with some ready peers.",
            "Give all pods the same key, put their nodes on one LAN, and allow UDP 7975.";
        ApiServerUnhealthy: Warning, "An API server fails its checks.",
            "Check the API server and etcd, and that the server listens on the node's address at --api-server-port.";
        KubeVipRunning: Error, "kube-vip still has the address.",
            "Remove its static pod manifests or its DaemonSet, or set cp_enable to false. Then delete the address from the nodes' interfaces.";
        AddressesDiffer: Error, "The pods have different addresses.",
            "Give all control plane nodes the same manifest.";
        ControlPlanePodMissing: Warning, "A control plane node has no pod.",
            "Give it the same manifest and key as the others.";
        ControlPlanePodNotReady: Warning, "A pod or its node is not ready.", "Read its log.";
        ControlPlaneAddressInUse: Error, "A Service or Node has the address.", "Give it another.";
        MetricsUnreadable: Warning, "A pod's state is unknown.", "Open TCP 7977, and grant pods/proxy.";
    }

    "Cluster checks":
    "`doctor`, `status`, `ui` and `explain`." {
        CrdsMissing: Error, "A CRD is absent.", "Install or upgrade the chart.";
        NotInstalled: Error, "A workload is absent, or its namespace is being deleted.", "Install the chart.";
        PodsNotReady: Warning, "A workload has unready pods.", "Describe them.";
        NodeUnreachable: Error, "The node cannot be reached at its InternalIP.",
            "Check that the node is up and still has that address, and that no firewall blocks it.";
        NodeNotReady: Warning, "The node is NotReady or out of service, so it is only a last resort.",
            "Describe it.";
        DuplicateNodeAddress: Warning, "Nodes share an InternalIP.",
            "Set each kubelet's --node-ip to the node's LAN address, or delete the Node of a machine that is gone.";
        PauseGrace: Info, "Peers wait longer for a node that has paused.";
        NotReconciled: Error, "The controller has not acted yet.",
            "If this lasts, check the controller's pods and logs.";
        NoOwner: Warning, "No node announces the address.", "If this lasts, check FerroLB's pods and logs.";
        OwnerNotReady: Warning, "The owner or its speaker is unready or gone.", "Repair it.";
        OutsideSubnet: Warning, "The address is in no subnet of its interface.",
            "Use addresses of the nodes' subnet (see kubectl get nodestates -o wide), unless the router has an on-link route for them.";
        PortNotFound: Warning, "A port has no endpoint. It is an error if no port of the Service has one.", "Correct targetPort.";
        EndpointsUnreachable: Error, "Pods run on unreachable nodes.", "Repair the nodes, or move the pods.";
        ExternalIPInUse: Warning, "An external IP is allocated to another Service.",
            "Remove the entry, or let both Services request the address with the same sharing key.";
        SourceNotAdmitted: Warning, "The source ranges exclude the LAN.",
            "Add the clients' subnet to spec.loadBalancerSourceRanges, unless that is intended.";
        NetworkPolicy: Warning, "A policy blocks external clients, or Cilium's host firewall misses the control plane VIP.",
            "Add an ingress rule, or --host-port.";
        OtherServiceProxy: Warning, "A label hides the Service from kube-proxy.",
            "Remove the label, unless a service proxy of that name runs on the nodes.";
        OtherClass: Error, "FerroLB does not handle the class.",
            "Recreate the Service with a handled class, or change the chart's loadBalancerClasses or handleUnsetClass.";
        NotLoadBalancer: Error, "The Service has another type.", "Set spec.type to LoadBalancer.";
        Deleting: Warning, "The Service is being deleted.";
        CheckSkipped: Warning, "A check could not run.";
        NoBGPAdvertisement: Warning, "No advertisement selects the peer.",
            "Create one, or add this peer to the spec.peers of one.";
        AddressPoolNotFound: Warning, "An advertisement names a missing pool.", "Correct the name.";
        BGPPeerNotFound: Warning, "An advertisement names a missing peer.", "Correct the name.";
        NoAddressPool: Warning, "An advertisement selects no pool.",
            "Create one, or correct spec.poolSelectors.";
        NoBGPPeer: Warning, "An advertisement selects no peer.", "Create one, or correct spec.peerSelectors.";
        NoNodeSelected: Warning, "A BGP object selects no node.",
            "Correct spec.nodeSelectors, or label a node.";
        BGPSessionMissing: Warning, "A selected node reports no session.",
            "If this lasts, run helm upgrade. The speakers, their RBAC rules or the NodeState CRD may predate BGP support.";
        BGPPoolInNodeSubnet: Warning, "A BGP-only pool overlaps the nodes' subnet.",
            "Give the pool a subnet of its own, or remove layer2: [] to use both.";
        BGPInterfaceNotSteered: Warning, "The router's interface is not steered.",
            "Set spec.address to the router's address in the subnet of the nodes' InternalIP.";
        BfdNotUp: Warning, "BGP is up, but BFD is not.",
            "Enable BFD on the router as in kubectl ferrolb router, and allow UDP port 3784, or 4784 with spec.multihop or a router outside the node's subnets.";
        NextHopIsNodeAddress: Error, "A next hop is a Node's address.", "Use a free one.";
        NextHopOutsideSubnet: Error, "A next hop is outside the nodes' subnets.", "Use one inside.";
        NextHopUnanswered: Warning, "No node answers for a next hop.", "Use a free one.";
    }

    "Setup checks":
    "Only `doctor`. Those from `ConnectionRefused` on need [`--connect`](kubectl.md#test-connections)." {
        CrdOutdated: Error, "A CRD is older than the plugin.",
            "Run helm upgrade, or: helm show crds CHART | kubectl apply --server-side --force-conflicts -f -";
        GossipSecretMissing: Error, "The Secret or its entry key is absent.", "Restore it.";
        PodSecurity: Error, "Pod Security rejects the speakers.", "Label the namespace privileged.";
        ServiceLB: Error, "A k3s server enables ServiceLB. It is only a warning if ServiceLB is off, but has left DaemonSets or finalizers.", "Restart every k3s server with --disable servicelb, or with the file from docs/k3s.md.";
        OtherLoadBalancer: Error, "Another load balancer serves Services without a class, or Cilium also announces FerroLB's addresses.",
            "Stop it. To run both, give it a loadBalancerClass of its own.";
        OtherBGPSpeaker: Warning, "MetalLB, Calico or Cilium uses the same router.",
            "Remove that peer, or set spec.sourceAddress.";
        IpvsWithoutStrictArp: Error, "kube-proxy makes every node answer ARP.", "Enable strictARP.";
        KubeProxyNotReady: Warning, "kube-proxy has unready pods.",
            "Repair those pods. To keep such nodes from taking addresses, set the chart's speaker.proxyHealthURL.";
        PoolOverUsedAddresses: Error, "A pool has pod, cluster or other used addresses.",
            "Use a range that nothing else uses, or add the addresses to spec.exclude.";
        FewerNextHopsThanNodes: Info, "Some nodes are only backups.",
            "To use all nodes, list one address per node in spec.nextHops.";
        PortRefused = "ConnectionRefused": Error, "A host refused the connection.",
            "Check the endpoints and targetPort.";
        ConnectionTimeout: Error, "Nothing came back within 5 s, before or after the handshake. From the address check, it is a warning about a port that has worked.", "Check firewalls and source ranges.";
        HostUnreachable: Error, "ARP or NDP failed, or an ICMP error came.",
            "Check the VLAN and ARP filters.";
        NoRoute: Error, "Your machine has no route.", "Add one.";
        ConnectionFailed: Error, "Your machine could not connect.", "Check its firewall.";
    }

    "Other commands":
    "`diff`, `drain`, `move`, `router` and `migrate` explain each of their findings in place." {
        LastResort: Error, "An address stays on a drained node, because no other could serve it.";
        Timeout: Error, "A wait did not end in time.";
        InterfacesNotChecked: Warning, "`diff` cannot check new interface names.",
            "Compare the names with kubectl get nodestates, or with `ip link` on the nodes.";
        NotRead: Warning, "A part of the input is not read.";
        DuplicateKey: Warning, "A YAML key occurs twice.", "Remove one.";
        PasswordOmitted: Warning, "The router's configuration has a placeholder.",
            "Replace it, or add --show-password.";
        NothingAdvertised: Warning, "No pool is advertised to the router.",
            "Create a BGPAdvertisement, and run this again.";
        NodeAddressUnknown: Warning, "A node's address toward the router is unknown.",
            "Run this again once their speakers are ready, or add them by hand.";
        Port: Warning, "FRR needs a flag for the peer's port.";
        Bfd: Info, "FRR needs its BFD daemon.";
        MultipathHash: Info, "Linux routers do not hash ports by default.";
        RoutingLoop: Info, "Without the datapath, a packet to an unused port or address circles between the router and a node until its TTL expires.";
        Updates: Info, "When to print the router's configuration again.";
        NotCarriedOver: Warning, "A setting has no equivalent in FerroLB.";
        Superseded: Warning, "The other load balancer ignores the object.";
        Placeholder: Warning, "A file has a template expression or a variable.";
        UnknownKind: Error, "A kind or API group is misspelled.";
        OtherProduct: Warning, "The input has another product's configuration.";
        OtherNamespace: Warning, "An object is outside the converted namespace.";
        AddressesUnknown: Warning, "The files lack the Services' addresses.",
            "Run without -f, or add the output of: kubectl get services,namespaces -A -o yaml";
        NamespacesUnknown: Warning, "The files lack the namespaces' labels.",
            "Add the output of: kubectl get namespaces -o yaml";
        AddressChanges: Error, "A Service would lose its address.";
        SplitDualStack: Warning, "A Service has addresses of two pools.", "Merge the pools.";
        RequestNotMet: Warning, "A Service's request would fail.",
            "Correct the Service's request. Without an address, it would stay pending.";
        LeftoverClaim: Error, "A claim remains from an earlier trial.";
        SharingKeyMissing: Warning, "A Service shares an address without FerroLB's sharing key.";
        SeveralAddresses: Error, "A Service has two addresses of one family.",
            "Create one Service for each address.";
        Dhcp: Error, "An address comes from DHCP.",
            "Replace it with addresses outside the DHCP server's range.";
        PoolRenamed: Warning, "A pool's name is not valid for an AddressPool.",
            "Update the address-pool annotations that name it.";
        StalePool: Warning, "A MetalLB AddressPool may be a leftover.",
            "Delete it if it is a leftover. Otherwise, make it an IPAddressPool.";
        NotAdvertised: Warning, "Nothing announces a pool or a Service.";
        BgpOnly: Error, "A pool's routes would not be advertised.";
        UnusedAdvertisement: Warning, "An advertisement selects no pool or peer.";
        InterfacesWidened: Warning, "An interface pattern matches more than Cilium's expression.",
            "Exclude unwanted interfaces in layer2, as in \"!eth9\".";
        NoRanges: Warning, "kube-vip's cloud provider has no range.",
            "If the provider has a ConfigMap, add it with -f, or pass its namespace with -n.";
        StaticAddresses: Warning, "A pool is added for addresses outside kube-vip's ranges.",
            "From now on, add an address to a pool before a Service requests it.";
        SettingsUnknown: Warning, "kube-vip's pods are not in the input.",
            "Add its DaemonSet, static Pod or the kube-vip chart's values with -f, or set layer2 in the pools and check that none has the control plane's address.";
        ControlPlaneAddress: Warning, "The old load balancer also announces an address of the API server.";
        TimerChanged: Warning, "A BGP timer differs from MetalLB's.", "Check that the router accepts that.";
        FamiliesAssumed: Warning, "A peer's IP families depend on MetalLB's version.";
        HopsAssumed: Warning, "The distance to a router was assumed. No current command reports this.";
        RoutesDiffer: Warning, "FerroLB's BGP routes differ from MetalLB's.";
        SecretNeeded: Warning, "The BGP passwords must be copied to FerroLB's Secret.";
        SessionsRestart: Warning, "The cut-over interrupts the BGP sessions.",
            "Do not apply the BGPPeers while MetalLB's speakers run. Stop MetalLB's controller and use --cut-over, which prints the remaining steps.";
        ControllerRunning: Error, "MetalLB's controller or Cilium's operator still runs.";
        ControllerNotFound: Warning, "MetalLB's controller or Cilium's operator is assumed to be stopped.";
        SpeakersRunning: Error, "MetalLB's speakers still hold the BGP sessions.";
        SpeakersNotFound: Warning, "MetalLB's speakers are assumed to be stopped.";
        BothConnect: Error, "MetalLB and FerroLB both connect to the routers.";
        NodeChanged: Warning, "An address left the node on which MetalLB or Cilium announced it.";
        NodeNotKept: Warning, "Addresses could not be pinned to MetalLB's or Cilium's nodes.";
    }

    // New rows go at the end, because the discriminants of released variants must not change.
    "Nodes that stop serving":
    "Further [faults of a NodeState](troubleshooting.md#node-faults), and the Event of [endpoint withdrawal](ingress.md)." {
        ForwardingDisabled: Error, "IP forwarding is off, so the node cannot pass connections to pods.",
            "Set net.ipv4.conf.INTERFACE.forwarding, or net.ipv6.conf.all.forwarding, to 1, also in /etc/sysctl.d.";
        PodUnreachable: Warning, "These endpoints on the node refuse connections or cannot be reached, although Kubernetes lists them.",
            "Check the pods, the Service's targetPort, the node's kubelet and its firewall.";
        EndpointWithdrawn: Warning, "A pod was marked not ready, because its node is dead.", "Check the node.";
    }

    "Second networks":
    "Faults of a NodeState and findings of the plugin about [addresses on a VLAN](vlans.md) and clients behind a router." {
        NetworkUnreachable: Error, "An interface has a carrier, but does not reach the hosts that other nodes reach on the same network.",
            "Allow the VLAN on the node's switch port and on its hypervisor's bridge, and check that the interface is not on the main LAN for lack of its VLAN tag. Until then, the node owns that network's addresses only as a last resort.";
        GatewayUnused: Warning, "Replies follow the node's own routes instead of the pool's gateway.",
            "Set the pool's spec.gateways to the router's addresses on the pool's network, and give every node an address there.";
        AsymmetricReplies: Warning, "Replies to clients on other networks leave by another interface than their requests arrive on, so a router may drop them.",
            "Set the pool's spec.gateways to the router's addresses on that network, and the chart value datapath.enabled to true. Ignore this if you have your own routing rules.";
        NoDefaultRoute: Warning, "A node has no default route, so it cannot answer clients on other networks.",
            "Restore the route. If it comes from IPv6 router advertisements, set net.ipv6.conf.INTERFACE.accept_ra to 2, or IPv6AcceptRA=yes in systemd-networkd.";
    }

    "IPv6 prefixes":
    "Events of pools that [follow the prefix](ipv6-prefix.md), and findings of the plugin." {
        PrefixChanged: Info, "The pool uses another prefix. Also a reason of the Renumbered condition.";
        PrefixNotFollowed: Warning, "The pool cannot follow the prefix, and keeps its addresses. The message says why.";
    }

    "Why a VIP waits":
    "The `waits` of a NodeState, which `explain` shows with their node and deadline." {
        PodsNodeSilent: Info, "The node is silent and has all the pods, so no other node could serve them.";
        SpeakerAway: Info, "The node's speaker is restarting or stalled, and a move would break the connections that the node still forwards.";
        PausedBefore: Info, "The node is silent, but has returned from a pause before.";
        LinksReturning: Info, "Links are coming back, as after a restart of the switch, and the node's may follow.";
        OpenConnections: Info, "The node is a better candidate, but a move could break open connections, and is not known to help new ones.";
        HoldDown: Info, "The node ranks higher, but became available only recently, or the address has just moved.";
    }

    "The address check":
    "The `checks` of a NodeState, and Events of Services. The check also reports `Unanswered`, `ForeignHost` and `ConnectionTimeout`. The severity of `PortClosed` [depends on the other ports](address-check.md#verdicts)." {
        NotForwarded: Warning, "No TCP connection to the port gets through the node, but they do through another. The address stays away from it.",
            "Restart the node's kube-proxy or its replacement. Check the node's pod network, and any switch or hypervisor filter in front of it.";
        PartlyForwarded: Error, "Some TCP connections fail through the owner, but none through another node.",
            "Move the address, and then check the node's pod network and kube-proxy.";
        PortClosed: Error, "A ready pod refuses connections to a port.",
            "Read the pod's log, or set the Service's targetPort to the port on which it listens, in the address's IP family.";
        CheckInconclusive: Info, "The check has no result. Source ranges, a NetworkPolicy or isolated switch ports may block it, or no peer can run it.";
    }

    "Upgrades":
    "Findings of `doctor` about the next upgrade." {
        NodeFull: Warning, "An upgrade of FerroLB would evict a pod from the node.",
            "Lower the requests of the node's pods, or move one to another node.";
    }
}
