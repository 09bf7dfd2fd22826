//! Runs the driver against a router on loopback, on ports that the kernel chooses.

use std::net::{Ipv4Addr, Ipv6Addr, UdpSocket};

use futures::FutureExt as _;
use tokio::time::timeout;

use super::socket::FIRST_SOURCE_PORT;
use super::*;

const TIMEOUT: Duration = Duration::from_secs(10);
const V4: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const V6: IpAddr = IpAddr::V6(Ipv6Addr::LOCALHOST);

/// The detection time outlasts [`TIMEOUT`], so that a busy machine causes no failure.
fn patient() -> config::Bfd {
    with_multiplier(255)
}

fn with_multiplier(multiplier: u8) -> config::Bfd {
    let mut settings = config::Bfd::default();
    settings.receive_interval = Duration::from_millis(50);
    settings.transmit_interval = Duration::from_millis(50);
    settings.multiplier = multiplier;
    settings
}

/// A session that has finished listening.
fn router_session() -> Session {
    Session::new(patient(), false, entropy::random(), Time::ZERO)
}

/// Runs only during [`Router::until`].
struct Router {
    session: Session,
    receiver: Receiver,
    sender: Sender,
    /// The Detect Mult field of the node's last packet.
    multiplier: u8,
}

impl Router {
    /// Returns a router and the node's handle, with the session up on both sides.
    async fn connect(bfd: &Bfd, address: IpAddr) -> (Self, BfdHandle) {
        let any_port = SocketAddr::new(address, 0);
        let receiver = Receiver::bind(any_port).expect("a free port");
        let handle = bfd
            .start_between(receiver.address(), any_port, false, patient())
            .expect("a free port");
        let mut router = Self {
            session: router_session(),
            receiver,
            sender: Sender::open(address, handle.listener.socket.address()).expect("a free port"),
            multiplier: 0,
        };
        router.until_up(&handle).await;
        (router, handle)
    }

    /// Starts a second peer with the same addresses.
    fn join(&self, bfd: &Bfd, settings: config::Bfd) -> BfdHandle {
        let remote = self.receiver.address();
        bfd.start_between(remote, SocketAddr::new(remote.ip(), 0), false, settings)
            .expect("a free port")
    }

    async fn until_up(&mut self, handle: &BfdHandle) {
        let state = handle.state();
        self.until(|router| router.session.state() == State::Up && *state.borrow() == State::Up)
            .await;
    }

    async fn until(&mut self, is_done: impl Fn(&Self) -> bool) {
        let run = async {
            loop {
                self.step();
                if is_done(self) {
                    return;
                }
                let _idle = timeout(Duration::from_millis(5), self.receiver.arrival()).await;
            }
        };
        timeout(TIMEOUT, run).await.expect("the condition within 10 s");
    }

    fn step(&mut self) {
        let mut buffer = [0; 64];
        while let Some((from, ttl, datagram)) = self.receiver.receive(&mut buffer) {
            assert!(from.port() >= FIRST_SOURCE_PORT, "{from}");
            assert_eq!(self.session.receive(datagram, ttl, now()), Ok(()));
            self.multiplier = datagram[2];
        }
        self.session.tick(now());
        while let Some(datagram) = self.session.output(now()) {
            self.sender.send(&datagram);
        }
    }

    /// Replaces the session, and returns the old one's `AdminDown` packet.
    fn disable(&mut self) -> Datagram {
        let old = std::mem::replace(&mut self.session, router_session());
        old.disable().expect("the node was heard")
    }
}

async fn expect_failure(handle: &mut BfdHandle) {
    timeout(TIMEOUT, handle.failed())
        .await
        .expect("a failure within 10 s");
}

#[tokio::test]
async fn detects_a_silent_router_in_both_families() {
    for address in [V4, V6] {
        let (mut router, mut handle) = Router::connect(&Bfd::new(), address).await;
        assert_eq!(handle.failed().now_or_never(), None);
        router.session.set(with_multiplier(1));
        router.step();
        expect_failure(&mut handle).await;
        assert_eq!(handle.failed().now_or_never(), None, "it is reported once");
    }
}

#[tokio::test]
async fn admin_down_from_the_router_is_no_failure() {
    let (mut router, mut handle) = Router::connect(&Bfd::new(), V4).await;
    let admin_down = router.disable();
    router.sender.send(&admin_down);
    let mut state = handle.state();
    let down = timeout(TIMEOUT, state.wait_for(|state| *state == State::Down));
    assert!(matches!(down.await, Ok(Ok(_))));
    assert_eq!(handle.failed().now_or_never(), None);
}

/// An accepted `AdminDown` would keep the `Down` after it from counting as a failure.
#[tokio::test]
async fn ignores_packets_that_crossed_a_router() {
    for address in [V4, V6] {
        let (mut router, mut handle) = Router::connect(&Bfd::new(), address).await;
        let distant = UdpSocket::bind((address, 0)).expect("a free port");
        let options = socket2::SockRef::from(&distant);
        match address {
            IpAddr::V4(_) => options.set_ttl_v4(254),
            IpAddr::V6(_) => options.set_unicast_hops_v6(254),
        }
        .expect("a valid TTL");
        distant
            .send_to(&router.disable(), handle.listener.socket.address())
            .expect("loopback");
        router
            .sender
            .send(&router.session.output(now()).expect("a first packet"));
        expect_failure(&mut handle).await;
    }
}

#[tokio::test]
async fn stop_sends_admin_down_and_closes_the_listener() {
    let (mut router, handle) = Router::connect(&Bfd::new(), V4).await;
    let (state, listener) = (handle.state(), Arc::downgrade(&handle.listener));
    handle.stop().await;
    router
        .until(|router| router.session.state() == State::Down && listener.strong_count() == 0)
        .await;
    assert_eq!(
        (router.session.failures(), *state.borrow()),
        (0, State::AdminDown)
    );
}

#[tokio::test]
async fn a_new_process_resumes_a_suspended_session() {
    let (mut router, handle) = Router::connect(&Bfd::new(), V4).await;
    handle.set(with_multiplier(3));
    handle.suspend().await;
    router.until(|router| router.multiplier == 30).await;
    let handle = router.join(&Bfd::new(), patient());
    router.sender = Sender::open(V4, handle.listener.socket.address()).expect("a free port");
    router.until_up(&handle).await;
    router.until(|router| router.multiplier == 255).await;
    assert_eq!(
        (router.session.state(), router.session.failures()),
        (State::Up, 0)
    );
}

#[tokio::test]
async fn peers_with_the_same_addresses_share_a_session() {
    let bfd = Bfd::new();
    let (mut router, first) = Router::connect(&bfd, V4).await;
    let second = router.join(&bfd, with_multiplier(250));
    assert_eq!(*second.state().borrow(), State::Up);
    router.until(|router| router.multiplier == 250).await;
    first.set(with_multiplier(240));
    router.until(|router| router.multiplier == 240).await;
    first.stop().await;
    router.until(|router| router.multiplier == 250).await;
    assert_eq!(
        (router.session.state(), router.session.failures()),
        (State::Up, 0)
    );
}

#[tokio::test]
async fn reads_a_flood_in_batches() {
    let (mut router, handle) = Router::connect(&Bfd::new(), V4).await;
    for _ in 0..3 * READ_BUDGET {
        router.sender.send(b"not BFD");
    }
    assert!(!handle.listener.receive(), "one batch leaves datagrams queued");
    let admin_down = router.disable();
    router.sender.send(&admin_down);
    let mut state = handle.state();
    let down = timeout(TIMEOUT, state.wait_for(|state| *state == State::Down));
    assert!(matches!(down.await, Ok(Ok(_))), "the task reads the rest");
}

#[tokio::test]
async fn a_taken_port_is_named_with_the_fix() {
    let taken = UdpSocket::bind((V4, 0)).expect("a free port");
    let address = taken.local_addr().expect("a bound socket");
    let error = Bfd::new()
        .start_between(address, address, false, patient())
        .expect_err("the port is taken");
    assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
    let message = error.to_string();
    assert!(
        message.contains(&address.to_string()) && message.contains("bfdd"),
        "{message}"
    );
}
