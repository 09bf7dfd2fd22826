//! Tests of the controller's components against the scripted API server in `ferrolb_runtime::testing`.

mod scripted {
    mod bgp;
    mod events;
    mod executor;
    mod gossip_secret;
    mod reconciler;
}
