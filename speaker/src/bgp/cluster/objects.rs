//! Watches BGPPeers always, BGPAdvertisements while there is a BGPPeer, and the Secret while this node needs a
//! password.

use std::collections::BTreeMap;

use ferrolb_core::bgp::config::{Advertisement, Peer};
use ferrolb_core::bgp::failure::Failure;
use ferrolb_core::bgp::plan::Config;
use ferrolb_core::bgp::session::State;
use ferrolb_core::placement::cluster_state::NodeInfo;
use ferrolb_crds::bgp::PASSWORDS_SECRET;
use ferrolb_crds::convert::bgp as convert;
use ferrolb_crds::node_state::BgpSession;
use ferrolb_crds::{BGPAdvertisement, BGPPeer};
use ferrolb_runtime::parsed::Parsed;
use ferrolb_runtime::readiness::Readiness;
use ferrolb_runtime::watch::{Watch, WatchMetrics};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::{ApiResource, DynamicObject};
use kube::{Api, Client, ResourceExt};

use super::watched::Watched;
use crate::bgp::{Credentials, Password, Target, error_of};

/// The advice shown when the CRDs are missing.
const CRDS_HINT: &str =
    "BGP is unavailable until you run `helm upgrade` or `kubectl apply -f charts/ferrolb/crds`";

/// The usable passwords by key.
type Passwords = BTreeMap<String, Password>;

pub(crate) struct Objects {
    client: Client,
    /// The Secret's namespace.
    namespace: String,
    metrics: WatchMetrics,
    peers: Option<Watched<Peer>>,
    advertisements: Option<Watched<Advertisement>>,
    secret: Option<Watched<Passwords>>,
}

impl Objects {
    pub(crate) const fn new(client: Client, namespace: String, metrics: WatchMetrics) -> Self {
        Self {
            peers: None,
            advertisements: None,
            secret: None,
            client,
            namespace,
            metrics,
        }
    }

    pub(super) fn client(&self) -> Client {
        self.client.clone()
    }

    /// Waits until a watched object changes. Cancel safe. The first call starts the watch of the peers, which then
    /// runs on the caller's thread.
    pub(super) async fn changed(&mut self) {
        if self.peers.is_none() {
            let kind = ApiResource::erase::<BGPPeer>(&());
            self.peers = Some(Watched::start(self.watch_all(&kind), kind, peer));
        }
        tokio::select! {
            () = changed(self.peers.as_mut()) => {}
            () = changed(self.advertisements.as_mut()) => {}
            () = changed(self.secret.as_mut()) => {}
        }
        // Even a node that no peer selects needs the advertisements. The speakers elect no owner for a VIP that only
        // BGP advertises, and all must agree on which VIPs those are.
        let peers = self.peers.as_ref().and_then(Watched::valid);
        if peers.is_none_or(BTreeMap::is_empty) {
            self.advertisements = None;
        } else if self.advertisements.is_none() {
            let kind = ApiResource::erase::<BGPAdvertisement>(&());
            self.advertisements = Some(Watched::start(self.watch_all(&kind), kind, advertisement));
        }
    }

    fn watch_all(&self, kind: &ApiResource) -> Watch<DynamicObject> {
        self.watch(Api::all_with(self.client.clone(), kind))
            .when_unknown(CRDS_HINT)
    }

    /// Creates a watch that does not affect readiness, because older manifests have neither the CRDs nor the
    /// permissions.
    fn watch(&self, api: Api<Parsed<DynamicObject>>) -> Watch<DynamicObject> {
        Watch::new(api, Readiness::new().guard("list of BGP objects"), &self.metrics)
    }

    /// The peers and advertisements; `None` until they are listed.
    pub(super) fn config(&self) -> Option<Config> {
        let mut config = Config::default();
        // `valid` has the last valid version of each object, and is `None` before the first list.
        let peers = self.peers.as_ref()?.valid()?;
        config.peers.extend(peers.values().cloned());
        if let Some(advertisements) = &self.advertisements {
            let advertisements = advertisements.valid()?;
            config.advertisements.extend(advertisements.values().cloned());
        }
        Some(config)
    }

    /// The peers that select this node. Starts or stops the watch of the Secret accordingly.
    pub(super) fn targets(&mut self, node: Option<&NodeInfo>) -> BTreeMap<String, Target> {
        let peers = self
            .peers
            .iter()
            .filter_map(Watched::valid)
            .flat_map(BTreeMap::values);
        let peers: Vec<_> = peers
            .filter(|peer| node.is_some_and(|node| peer.selects_node(&node.labels)))
            .collect();
        if peers.iter().all(|peer| peer.password_key.is_none()) {
            self.secret = None;
        } else if self.secret.is_none() {
            let kind = ApiResource::erase::<Secret>(&());
            let watch = self.watch(Api::namespaced_with(self.client.clone(), &self.namespace, &kind));
            let watch = watch.fields(format!("metadata.name={PASSWORDS_SECRET}"));
            self.secret = Some(Watched::start(watch, kind, |secret| Ok(passwords(secret))));
        }
        let target = |peer: &Peer| Target {
            peer: peer.clone(),
            credentials: self.credentials(peer),
        };
        peers
            .into_iter()
            .map(|peer| (peer.name.clone(), target(peer)))
            .collect()
    }

    fn credentials(&self, peer: &Peer) -> Credentials {
        let Some(key) = &peer.password_key else {
            return Credentials::Known(None);
        };
        let Some(secrets) = self.secret.as_ref().and_then(Watched::valid) else {
            return Credentials::Pending;
        };
        match secrets
            .get(PASSWORDS_SECRET)
            .and_then(|passwords| passwords.get(key))
        {
            Some(password) => Credentials::Known(Some(password.clone())),
            None => Credentials::Missing(key.clone()),
        }
    }

    /// Shows the errors of invalid objects as the sessions' `last_error`. A peer that was never valid gets an idle
    /// session on every node, since its node selectors are unknown.
    pub(super) fn report_invalid(&self, sessions: &mut Vec<BgpSession>) {
        let error = |invalid: &String| Some(error_of(&Failure::InvalidConfig(invalid.clone())));
        if let Some((_, invalid)) = self.advertisements.iter().flat_map(Watched::invalid).next() {
            for session in sessions.iter_mut().filter(|session| session.is_established()) {
                session.last_error = error(invalid);
            }
        }
        let valid = self.peers.as_ref().and_then(Watched::valid);
        for (name, invalid) in self.peers.iter().flat_map(Watched::invalid) {
            if valid.is_none_or(|valid| !valid.contains_key(name)) {
                let mut session = BgpSession::default();
                name.clone_into(&mut session.peer);
                State::Idle.as_str().clone_into(&mut session.state);
                sessions.push(session);
            }
            if let Some(session) = sessions.iter_mut().find(|session| session.peer == name) {
                session.last_error = error(invalid);
            }
        }
    }
}

async fn changed<T: Clone + PartialEq + Send + Sync + 'static>(watched: Option<&mut Watched<T>>) {
    match watched {
        Some(watched) => watched.changed().await,
        None => std::future::pending().await,
    }
}

fn peer(object: &DynamicObject) -> Result<Peer, String> {
    let parsed = object.clone().try_parse::<BGPPeer>();
    let parsed = parsed.map_err(|error| format!("BGPPeer {}: {error}", object.name_any()))?;
    convert::peer(&parsed).map_err(|invalid| invalid.to_string())
}

fn advertisement(object: &DynamicObject) -> Result<Advertisement, String> {
    let parsed = object.clone().try_parse::<BGPAdvertisement>();
    let parsed = parsed.map_err(|error| format!("BGPAdvertisement {}: {error}", object.name_any()))?;
    convert::advertisement(&parsed).map_err(|invalid| invalid.to_string())
}

/// The usable passwords in the Secret. Parse errors are dropped, because they may quote a password.
fn passwords(secret: &DynamicObject) -> Passwords {
    let data = secret.data.get("data").cloned().unwrap_or_default();
    let values: BTreeMap<String, ByteString> = serde_json::from_value(data).unwrap_or_default();
    let usable = |(key, value): (String, ByteString)| Some((key, Password::new(value.0)?));
    values.into_iter().filter_map(usable).collect()
}
