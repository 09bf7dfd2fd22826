//! The netlink attribute types of the nftables expressions that the netlink library lacks.
//!
//! The names and numbers are those of `linux/netfilter/nf_tables.h` and `nf_tables_compat.h`. `SREG` is a source
//! register, and `DREG` a destination register.

/// `NFTA_CT_*`, for the expression that loads conntrack data.
pub(super) mod ct {
    pub(crate) const DREG: u16 = 1;
    pub(crate) const KEY: u16 = 2;
    pub(crate) const DIRECTION: u16 = 3;

    // Values of these attributes: `NFT_CT_DST_IP`, `NFT_CT_DST_IP6` and `IP_CT_DIR_ORIGINAL`.
    pub(crate) const KEY_DST_IP: u32 = 20;
    pub(crate) const KEY_DST_IP6: u32 = 22;
    pub(crate) const DIRECTION_ORIGINAL: u8 = 0;
}

/// `NFTA_DUP_*`, for the expression that sends a copy of the packet.
pub(super) mod dup {
    pub(crate) const SREG_ADDR: u16 = 1;
}

/// `NFTA_DYNSET_*`, for the expression that changes a set from a rule.
pub(super) mod dynset {
    pub(crate) const SET_NAME: u16 = 1;
    pub(crate) const OP: u16 = 3;
    pub(crate) const SREG_KEY: u16 = 4;
    pub(crate) const SREG_DATA: u16 = 5;
    pub(crate) const TIMEOUT: u16 = 6;
}

/// `NFTA_HASH_*`, for the expression that hashes registers.
pub(super) mod hash {
    pub(crate) const SREG: u16 = 1;
    pub(crate) const DREG: u16 = 2;
    pub(crate) const LEN: u16 = 3;
    pub(crate) const MODULUS: u16 = 4;
    pub(crate) const SEED: u16 = 5;
}

/// `NFTA_NAT_*`, for the expression that translates an address and port.
pub(super) mod nat {
    pub(crate) const TYPE: u16 = 1;
    pub(crate) const FAMILY: u16 = 2;
    pub(crate) const REG_ADDR_MIN: u16 = 3;
    pub(crate) const REG_PROTO_MIN: u16 = 5;
}

/// `NFTA_NG_*`, for the expression that generates a number.
pub(super) mod numgen {
    pub(crate) const DREG: u16 = 1;
    pub(crate) const MODULUS: u16 = 2;
    pub(crate) const TYPE: u16 = 3;
    pub(crate) const OFFSET: u16 = 4;
}

/// `NFTA_REJECT_*`, for the expression that rejects the packet.
pub(super) mod reject {
    pub(crate) const TYPE: u16 = 1;
}

/// `NFTA_TARGET_*`, for the expression that runs an xtables target.
pub(super) mod target {
    pub(crate) const NAME: u16 = 1;
    pub(crate) const REV: u16 = 2;
    pub(crate) const INFO: u16 = 3;
}
