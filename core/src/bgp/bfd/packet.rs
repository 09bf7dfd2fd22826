//! The BFD control packet (RFC 5880, section 4.1).

use std::time::Duration;

use super::{Datagram, Discard, State};

/// The longest interval that a packet can carry.
pub(super) const MAX_INTERVAL: Duration = Duration::from_micros(u32::MAX as u64);

const VERSION: u8 = 1;
const LENGTH: u8 = 24;

const POLL: u8 = 0x20;
const FINAL: u8 = 0x10;
/// The C bit, which is always set. Without it, a router may take a failure for a restart and keep a dead node's
/// routes (RFC 5882, section 4.3.2). A planned restart suspends the session and causes no failure.
const CONTROL_PLANE_INDEPENDENT: u8 = 0x08;
const AUTHENTICATION_PRESENT: u8 = 0x04;
const DEMAND: u8 = 0x02;
const MULTIPOINT: u8 = 0x01;

/// The reason for the sender's last change of state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Diagnostic(u8);

/// A control packet. Its Required Min Echo RX Interval is sent as zero, which turns off echo packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Packet {
    pub(super) diagnostic: Diagnostic,
    pub(super) state: State,
    pub(super) is_poll: bool,
    pub(super) is_final: bool,
    pub(super) is_demand: bool,
    pub(super) multiplier: u8,
    pub(super) my_discriminator: u32,
    pub(super) your_discriminator: u32,
    pub(super) desired_min_tx: Duration,
    pub(super) required_min_rx: Duration,
}

impl Diagnostic {
    pub(super) const NONE: Self = Self(0);
    pub(super) const DETECTION_TIME_EXPIRED: Self = Self(1);
    pub(super) const NEIGHBOR_DOWN: Self = Self(3);
    pub(super) const ADMIN_DOWN: Self = Self(7);
}

impl Packet {
    /// Applies the checks of RFC 5880, section 6.8.6, that do not depend on a session.
    pub(super) fn parse(datagram: &[u8]) -> Result<Self, Discard> {
        let (words, _) = datagram.as_chunks::<4>();
        let &[header, my, your, tx, rx, _echo, ..] = words else {
            return Err(Discard::Malformed);
        };
        let [first, flags, multiplier, length] = header;
        let interval = |field: [u8; 4]| Duration::from_micros(u32::from_be_bytes(field).into());
        let packet = Self {
            diagnostic: Diagnostic(first & 0x1f),
            state: match flags >> 6 {
                0 => State::AdminDown,
                1 => State::Down,
                2 => State::Init,
                _ => State::Up,
            },
            is_poll: flags & POLL != 0,
            is_final: flags & FINAL != 0,
            is_demand: flags & DEMAND != 0,
            multiplier,
            my_discriminator: u32::from_be_bytes(my),
            your_discriminator: u32::from_be_bytes(your),
            desired_min_tx: interval(tx),
            required_min_rx: interval(rx),
        };
        let has_valid_length = length >= LENGTH && usize::from(length) <= datagram.len();
        let has_valid_header = first >> 5 == VERSION && multiplier != 0 && flags & MULTIPOINT == 0;
        let has_discriminators = match packet.state {
            State::Init | State::Up => packet.my_discriminator != 0 && packet.your_discriminator != 0,
            State::AdminDown | State::Down => packet.my_discriminator != 0,
        };
        if !has_valid_length || !has_valid_header || !has_discriminators {
            return Err(Discard::Malformed);
        }
        if flags & AUTHENTICATION_PRESENT != 0 {
            return Err(Discard::Authenticated);
        }
        Ok(packet)
    }

    pub(super) fn encode(self) -> Datagram {
        let state: u8 = match self.state {
            State::AdminDown => 0,
            State::Down => 1,
            State::Init => 2,
            State::Up => 3,
        };
        let bit = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
        let flags = (state << 6)
            | bit(self.is_poll, POLL)
            | bit(self.is_final, FINAL)
            | CONTROL_PLANE_INDEPENDENT
            | bit(self.is_demand, DEMAND);
        let micros = |interval: Duration| u32::try_from(interval.as_micros()).unwrap_or(u32::MAX);
        let words = [
            [(VERSION << 5) | self.diagnostic.0, flags, self.multiplier, LENGTH],
            self.my_discriminator.to_be_bytes(),
            self.your_discriminator.to_be_bytes(),
            micros(self.desired_min_tx).to_be_bytes(),
            micros(self.required_min_rx).to_be_bytes(),
            [0; 4],
        ];
        let mut datagram = Datagram::default();
        datagram.copy_from_slice(words.as_flattened());
        datagram
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Up with Poll and C; multiplier 3; 300 ms and 100 ms.
    const BYTES: Datagram = [
        0x23, 0xe8, 3, 24, 1, 2, 3, 4, 0, 0, 0, 9, 0, 0x04, 0x93, 0xe0, 0, 0x01, 0x86, 0xa0, 0, 0, 0, 0,
    ];

    const PACKET: Packet = Packet {
        diagnostic: Diagnostic::NEIGHBOR_DOWN,
        state: State::Up,
        is_poll: true,
        is_final: false,
        is_demand: false,
        multiplier: 3,
        my_discriminator: 0x0102_0304,
        your_discriminator: 9,
        desired_min_tx: Duration::from_millis(300),
        required_min_rx: Duration::from_millis(100),
    };

    fn changed(at: usize, bytes: &[u8]) -> Datagram {
        let mut datagram = BYTES;
        datagram[at..at + bytes.len()].copy_from_slice(bytes);
        datagram
    }

    #[test]
    fn follows_the_layout_of_the_rfc() {
        for (flags, state, [is_poll, is_final, is_demand]) in [
            (0xe8, State::Up, [true, false, false]),
            (0x98, State::Init, [false, true, false]),
            (0x4a, State::Down, [false, false, true]),
            (0x08, State::AdminDown, [false, false, false]),
        ] {
            let packet = Packet {
                state,
                is_poll,
                is_final,
                is_demand,
                ..PACKET
            };
            assert_eq!(packet.encode(), changed(1, &[flags]));
            assert_eq!(Packet::parse(&changed(1, &[flags])), Ok(packet));
        }
    }

    #[test]
    fn ignores_padding_the_c_bit_and_the_echo_interval() {
        assert_eq!(Packet::parse(&[BYTES.as_slice(), &[0; 7]].concat()), Ok(PACKET));
        assert_eq!(Packet::parse(&changed(1, &[0xe0])), Ok(PACKET));
        assert_eq!(Packet::parse(&changed(22, &[0xc3, 0x50])), Ok(PACKET));
    }

    #[test]
    fn discards_invalid_packets() {
        for (name, datagram) in [
            ("version 0", changed(0, &[0x03])),
            ("version 2", changed(0, &[0x43])),
            ("multipoint", changed(1, &[0xc1])),
            ("multiplier 0", changed(2, &[0])),
            ("short length", changed(3, &[23])),
            ("length beyond the datagram", changed(3, &[25])),
            ("no My Discriminator", changed(4, &[0; 4])),
            ("Up without Your Discriminator", changed(8, &[0; 4])),
        ] {
            assert_eq!(Packet::parse(&datagram), Err(Discard::Malformed), "{name}");
        }
        for length in 0..BYTES.len() {
            assert_eq!(
                Packet::parse(&BYTES[..length]),
                Err(Discard::Malformed),
                "{length} bytes"
            );
        }
        let with_password = [changed(1, &[0xc4, 3, 28]).as_slice(), &[1, 4, 0, b'x']].concat();
        assert_eq!(Packet::parse(&with_password), Err(Discard::Authenticated));
    }
}
