//! Tells a proxy's clients apart: by their address, their user and their TLS library.

use std::net::{IpAddr, SocketAddr};

use rustix::net::{AddressFamily, SocketFlags, SocketType, netlink, socket_with};
use rustls::server::ClientHello;
use tokio::net::TcpStream;

/// The type, flags and length of a netlink request for one socket. See `sock_diag(7)`.
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const REQUEST_BYTES: u32 = 72;
const IPPROTO_TCP: u8 = 6;
/// The position of `idiag_uid` in the reply.
const UID_AT: usize = 80;

/// The addresses of a connection to the proxy.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClientSocket {
    client: SocketAddr,
    pub(crate) proxy: SocketAddr,
}

impl ClientSocket {
    pub(crate) fn of(stream: &TcpStream) -> Option<Self> {
        let plain = |addr: SocketAddr| SocketAddr::new(addr.ip().to_canonical(), addr.port());
        Some(Self {
            client: plain(stream.peer_addr().ok()?),
            proxy: plain(stream.local_addr().ok()?),
        })
    }

    /// Asks the kernel who owns the client's end. It knows that only within this network namespace.
    pub(crate) fn user(self) -> Option<u32> {
        let family = match self.client {
            SocketAddr::V4(_) => AddressFamily::INET,
            SocketAddr::V6(_) => AddressFamily::INET6,
        };
        let request = [
            &REQUEST_BYTES.to_ne_bytes()[..],
            &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
            &NLM_F_REQUEST.to_ne_bytes(),
            &[0; 8],
            &[u8::try_from(family.as_raw()).ok()?, IPPROTO_TCP, 0, 0],
            // Any state.
            &[0xff; 4],
            &self.client.port().to_be_bytes(),
            &self.proxy.port().to_be_bytes(),
            &padded(self.client.ip()),
            &padded(self.proxy.ip()),
            // Any interface, and no cookie.
            &[0; 4],
            &[0xff; 8],
        ];
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let protocol = Some(netlink::SOCK_DIAG);
        let kernel =
            socket_with(AddressFamily::NETLINK, SocketType::DGRAM, flags, protocol).ok()?;
        rustix::io::write(&kernel, &request.concat()).ok()?;
        let mut reply = [0; 256];
        let length = rustix::io::read(&kernel, &mut reply).ok()?;
        let uid = reply[..length].get(UID_AT..)?.first_chunk()?;
        (reply[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes()).then(|| u32::from_ne_bytes(*uid))
    }
}

fn padded(ip: IpAddr) -> [u8; 16] {
    match ip {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(ip) => ip.octets(),
    }
}

/// Equal for all connections of one program and user. Programs with the same TLS library may share it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClientKind(pub(super) [u8; 32]);

impl ClientKind {
    pub(crate) fn of(
        socket: Option<ClientSocket>,
        user: Option<u32>,
        hello: &ClientHello<'_>,
    ) -> Self {
        let who = socket.map(|socket| (socket.client.ip(), user));
        let mut hasher = blake3::Hasher::new();
        hasher.update(format!("{who:?}").as_bytes());
        let suites = hello.cipher_suites().iter().map(|suite| u16::from(*suite));
        let schemes = hello.signature_schemes().iter();
        // Some libraries add random values of this form (RFC 8701).
        let is_grease = |value: &u16| value & 0x0f0f == 0x0a0a;
        let values = suites.chain(schemes.map(|scheme| u16::from(*scheme)));
        for value in values.filter(|value| !is_grease(value)) {
            hasher.update(&value.to_be_bytes());
        }
        for protocol in hello.alpn().into_iter().flatten() {
            hasher.update(protocol);
        }
        Self(*hasher.finalize().as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn the_kernel_names_a_local_clients_user() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await;
        let _client = client.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        let mut socket = ClientSocket::of(&accepted).unwrap();
        assert_eq!(socket.user(), Some(rustix::process::geteuid().as_raw()));
        socket.client = "192.0.2.1:1".parse().unwrap();
        assert_eq!(socket.user(), None);
    }
}
