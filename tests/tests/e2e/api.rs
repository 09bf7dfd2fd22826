//! Tests of the controller and the chart against a real API server, without nodes.

use crate::{churn, tenant};

mod allocation;
mod backup;
mod bgp;
mod chart;
mod checks;
mod cilium_annotations;
mod classes;
mod control_plane;
mod crash;
mod datapath;
mod external_ips;
mod finalizer;
mod input;
mod malformed;
mod migration;
mod outage;
mod plugin;
mod pools;
mod reasons;
mod release;
mod replicas;
mod reservations;
mod restore;
mod rules;
mod samples;
mod setup;
mod shared;
mod sharing;
mod startup;
mod steady_state;
mod tampering;
