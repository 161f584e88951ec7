//! The QUIC endpoint and its transport parameters.
//!
//! Blocks fill at most three quarters of a link's window, because QUIC's flow control ignores priority, and peers would
//! look dead.
//!
//! A restarted node ends its old links with stateless resets, to save a 5 s timeout. Connection ids are random, because
//! quinn's would leak the persistent key. For a peer at a new address, gossip ends the link.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use quinn::congestion::CubicConfig;
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{
    AckFrequencyConfig, ClientConfig, Connection, Endpoint, EndpointConfig, MtuDiscoveryConfig,
    ServerConfig, TokioRuntime, TransportConfig, VarInt,
};

use quinn_proto::RandomConnectionIdGenerator;
use ring::hmac;
use tokio_util::sync::CancellationToken;

use super::handshakes::MAX_PENDING;
use super::quinn_tasks::CancellableRuntime;
use crate::crypto::tls::TlsConfigs;
use crate::identity::Identity;
use crate::net::demux::Demux;

/// Messages and push/pulls go before blocks, whose streams have priority 0 and below.
pub(crate) const CONTROL_PRIORITY: i32 = 1;
/// Blocks that one peer may be sending us at a time.
pub(crate) const MAX_BLOCK_STREAMS: u32 = 64;
/// The control stream, and push/pulls beside it.
const MAX_TWO_WAY_STREAMS: u32 = 8;

/// Both sides silently close a link that is idle for this long. QUIC keep-alives are off, so an idle link costs
/// nothing. Reconnecting for the next push/pull costs one round trip.
const IDLE_TIMEOUT: Duration = Duration::from_secs(45);

/// The largest block plus its header, so that no block ever waits for credit in its middle.
const STREAM_WINDOW_BYTES: u32 = dfnode_tracker::MAX_BLOCK_BYTES + 64 * 1024;
/// Enough for 1 Gbit/s at a 70 ms round trip, with a quarter left for messages. Also limits a peer's unread data.
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = 12 * 1024 * 1024;
/// The receive window before admission, which needs only a few hundred bytes.
pub(crate) const ADMISSION_WINDOW_BYTES: u32 = 16 * 1024;
/// The limit on unacknowledged data, equal to the peer's receive window.
const SEND_WINDOW_BYTES: u64 = CONNECTION_WINDOW_BYTES as u64;

/// The initial round-trip estimate, instead of the default 333 ms. A lost first packet is resent after three times
/// this.
const INITIAL_RTT: Duration = Duration::from_millis(100);

/// The one packet size that is tried beyond QUIC's 1200 bytes: it passes Ethernet and the usual tunnels. A
/// search for the last 4 % would cost 4 KB for each connection.
const PROBED_MTU: u16 = 1400;
/// Just over half the distance from 1200 to [`PROBED_MTU`], so that the search takes a single step.
const MTU_STEP: u16 = 101;

/// How many packets share an acknowledgement, and its maximum delay. Blocks over QUIC fill links in both directions,
/// and every packet costs CPU time on both hosts.
const ACK_EVERY_PACKETS: u32 = 10;
const ACK_DELAY: Duration = Duration::from_millis(10);

const CONNECTION_ID_BYTES: usize = 8;
/// The minimum interval between stateless resets, short enough for a restarted node to reset all peers within a second.
/// Resets cannot amplify traffic, because they are shorter than the packets that trigger them.
const RESET_INTERVAL: Duration = Duration::from_millis(1);

/// The data buffered for a connection before it is accepted.
const MAX_EARLY_BYTES: u64 = 64 * 1024;
const MAX_EARLY_BYTES_TOTAL: u64 = 4 * 1024 * 1024;

/// Starts the endpoint on `socket`. Its tasks run until `ended`.
pub(crate) fn start(
    socket: Arc<Demux>,
    tls: TlsConfigs,
    identity: &Identity,
    ended: CancellationToken,
) -> io::Result<Endpoint> {
    let client = client_config(&tls.client);
    let mut server = ServerConfig::with_crypto(tls.server);
    server
        .transport_config(Arc::new(transport_config()))
        .migration(false)
        .max_incoming(MAX_PENDING)
        .incoming_buffer_size(MAX_EARLY_BYTES)
        .incoming_buffer_size_total(MAX_EARLY_BYTES_TOTAL);

    let mut config = endpoint_config(identity);
    config.grease_quic_bit(false);
    let runtime = Arc::new(CancellableRuntime(ended));
    let mut endpoint = Endpoint::new_with_abstract_socket(config, Some(server), socket, runtime)?;
    endpoint.set_default_client_config(client);
    Ok(endpoint)
}

/// The configuration of outgoing connections.
pub(crate) fn client_config(tls: &Arc<QuicClientConfig>) -> ClientConfig {
    let mut client = ClientConfig::new(Arc::clone(tls) as _);
    client.transport_config(Arc::new(transport_config()));
    client
}

/// Starts an endpoint that only dials.
pub(crate) fn start_client(
    socket: std::net::UdpSocket,
    client: ClientConfig,
) -> io::Result<Endpoint> {
    let mut endpoint = Endpoint::new(
        EndpointConfig::default(),
        None,
        socket,
        Arc::new(TokioRuntime),
    )?;
    endpoint.set_default_client_config(client);
    Ok(endpoint)
}

/// Derives the stateless reset key from the identity, so that it survives a restart. A node that crashed can then reset
/// its old links at once; otherwise peers would use them until they time out.
fn endpoint_config(identity: &Identity) -> EndpointConfig {
    let key = identity.secret_for("dfnode 1 quic stateless resets");
    let mut config = EndpointConfig::new(Arc::new(hmac::Key::new(hmac::HMAC_SHA256, &key)));
    // quinn's default generator validates connection ids with a key that changes on restart.
    config
        .cid_generator(|| Box::new(RandomConnectionIdGenerator::new(CONNECTION_ID_BYTES)))
        .min_reset_interval(RESET_INTERVAL);
    config
}

/// Enlarges the receive window for an admitted peer.
pub(crate) fn open_window(connection: &Connection) {
    connection.set_receive_window(VarInt::from_u32(CONNECTION_WINDOW_BYTES));
}

fn transport_config() -> TransportConfig {
    let mut mtu = MtuDiscoveryConfig::default();
    mtu.upper_bound(PROBED_MTU).minimum_change(MTU_STEP);
    let mut acks = AckFrequencyConfig::default();
    acks.ack_eliciting_threshold(VarInt::from_u32(ACK_EVERY_PACKETS))
        .max_ack_delay(Some(ACK_DELAY));
    let mut config = TransportConfig::default();
    config
        .max_concurrent_uni_streams(VarInt::from_u32(MAX_BLOCK_STREAMS))
        .max_concurrent_bidi_streams(VarInt::from_u32(MAX_TWO_WAY_STREAMS))
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW_BYTES))
        .receive_window(VarInt::from_u32(ADMISSION_WINDOW_BYTES))
        .send_window(SEND_WINDOW_BYTES)
        .max_idle_timeout(IDLE_TIMEOUT.try_into().ok())
        .initial_rtt(INITIAL_RTT)
        .mtu_discovery_config(Some(mtu))
        .datagram_receive_buffer_size(None)
        .ack_frequency_config(Some(acks))
        // On a 100 Mbit/s link with a 40 ms queue and eight senders, CUBIC gives the full rate and equal shares at 1 %
        // loss. BBR keeps the queue shorter, but its shares differ fourfold and a block can stall for a second.
        // Delay-based control such as Swift loses up to half the rate on hosts with busy CPUs.
        .congestion_controller_factory(Arc::new(CubicConfig::default()));
    config
}
