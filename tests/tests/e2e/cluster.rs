//! Real nodes that run pods.

mod chart;
mod commands;
mod crds;
mod examples;
mod fixtures;
pub(crate) mod install;
mod kubeadm;
mod monitoring;
mod nodes;
mod one_pod;
mod plugin;
mod reboot;
mod rollouts;
mod services;
mod updates;
mod upgrade;
mod versions;
mod vm;
mod withdrawal;
