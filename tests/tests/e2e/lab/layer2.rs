//! ARP and NDP: the frames that a speaker sends, and the networks that it sends them on.

mod selectors;
mod vlans;
mod wire;
