//! Tests of a single speaker's turn. `core/tests/speaker_model` tests groups of speakers.

use super::turn::MAX_RECEIVES;
use super::*;
use crate::net::interface::Interface;
use crate::ownership::Extension;

const NOW: Time = Time::from_millis(1_000);
const MAC: MacAddress = MacAddress([2, 0, 0, 0, 0, 1]);

fn address(host: u8) -> SocketAddr {
    ([192, 0, 2, host], 7979).into()
}

fn mk_speaker() -> Speaker {
    let config = membership::Config {
        name: "n1".into(),
        boot: Boot(1),
        advertise: address(1),
        keys: Keys::parse(&[b'k'; 32]).unwrap(),
        profile: FailoverProfile::Fast,
        seed: 0,
    };
    Speaker::new(config, NOW)
}

fn outputs(speaker: &mut Speaker) -> Vec<Output> {
    std::iter::from_fn(|| speaker.poll_output(|| NOW)).collect()
}

#[test]
fn timers_fire_when_the_socket_is_empty_or_the_batch_is_full() {
    for (queued, expected) in [(0, 0), (3, 3), (MAX_RECEIVES + 1, MAX_RECEIVES)] {
        let mut speaker = mk_speaker();
        speaker.set_seeds(NOW, [address(2)].into());
        speaker.begin_turn();
        let mut read = 0;
        let hello = loop {
            match speaker.poll_output(|| NOW) {
                Some(Output::Receive) if read < queued => {
                    read += 1;
                    speaker
                        .handle_datagram(NOW, Peer::Socket(address(2)), &mut [])
                        .unwrap_err();
                }
                Some(Output::Receive) => {}
                other => break other,
            }
        };
        assert_eq!(read, expected);
        assert!(matches!(hello, Some(Output::Send { .. })), "{hello:?}");
    }
}

#[test]
fn ignores_frames_from_links_that_announce_no_vip() {
    let mut speaker = mk_speaker();
    let interfaces = vec![Interface {
        index: IfIndex(2),
        name: "eth0".to_owned(),
        mac: MAC,
        port_macs: Vec::new(),
        addresses: vec!["192.0.2.1/24".parse().unwrap()],
        default_routes: Vec::new(),
    }];
    speaker.handle_cluster_state(
        NOW,
        Arc::new(ClusterState {
            interfaces,
            ..ClusterState::default()
        }),
    );
    for (interface, expected) in [(IfIndex(2), Err(Rejected::Truncated)), (IfIndex(3), Ok(()))] {
        let from = Peer::Neighbor(Neighbor { interface, mac: MAC });
        assert_eq!(speaker.handle_datagram(NOW, from, &mut []), expected);
    }
}

#[test]
fn stall_suspends_before_reading_and_reapplies_an_unchanged_plan() {
    let mut speaker = mk_speaker();
    speaker.begin_turn();
    outputs(&mut speaker);
    speaker.begin_turn();
    assert_eq!(outputs(&mut speaker), [Output::Receive]);

    speaker.handle_stall(NOW);
    speaker.begin_turn();
    let expected = [
        Output::Suspend(Arc::default()),
        Output::Receive,
        Output::Apply(Arc::default()),
    ];
    assert_eq!(outputs(&mut speaker), expected);
}

#[test]
fn distinguishes_valid_messages_extensions_and_unreadable_messages() {
    let extension = Extension { id: 0, data: b"new" };
    for (bytes, expected) in [
        (Message::FloorsWanted { after: None }.encode(), None),
        (extension.encode(), Some(Event::UnknownExtension("n2".into(), 0))),
        (vec![0x0f], Some(Event::UnreadableMessage("n2".into()))),
    ] {
        let mut speaker = mk_speaker();
        speaker.receive_message(NOW, "n2".into(), Boot(1), &bytes);
        assert_eq!(outputs(&mut speaker), Vec::from_iter(expected.map(Output::Event)));
    }
}
