//! What FerroLB reports: alerts, NodeStates and conditions.

mod alerts;
mod node_state;
mod unannounced;
