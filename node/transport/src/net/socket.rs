//! Socket setup and route lookups.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::fd::{AsFd, OwnedFd};

use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, listen, socket_with, sockopt};

/// The kernel buffer size: 300 ms at 100 Mbit/s, 30 ms at 1 Gbit/s.
pub const SOCKET_BUFFER_BYTES: usize = 4 * 1024 * 1024;
/// The limit on TCP connections that wait to be accepted.
const TCP_BACKLOG: i32 = 1024;
/// How many further ports are tried in search of one that is free for UDP and TCP.
const PORT_RETRIES: u32 = 64;

/// Binds UDP and TCP to one port. Only UDP is essential.
///
/// For port 0 the kernel picks a free UDP port, whose number a TCP socket may hold. Then another port is tried.
pub(crate) fn bind_both(listen: SocketAddr) -> io::Result<(UdpSocket, io::Result<TcpListener>)> {
    let mut retries = if listen.port() == 0 { PORT_RETRIES } else { 0 };
    loop {
        let udp = bind_udp(listen)?;
        match bind_tcp(udp.local_addr()?) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && retries > 0 => retries -= 1,
            tcp => return Ok((udp, tcp)),
        }
    }
}

/// Binds `listen`; an unspecified IPv6 address takes IPv4 as well, and falls back to IPv4 where the kernel has
/// no IPv6.
pub(crate) fn bind_udp(listen: SocketAddr) -> io::Result<UdpSocket> {
    match bind_one_udp(listen) {
        Err(error)
            if listen.is_ipv6()
                && listen.ip().is_unspecified()
                && rustix::io::Errno::from_io_error(&error).is_some_and(has_no_ipv6) =>
        {
            tracing::debug!(%error, "no IPv6 here, IPv4 alone is used");
            bind_one_udp(SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), listen.port()))
        }
        bound => bound,
    }
}

/// Listens by TCP where the UDP socket is bound.
fn bind_tcp(udp: SocketAddr) -> io::Result<TcpListener> {
    let socket = new_socket(udp, SocketType::STREAM)?;
    // Connections in `TIME_WAIT` must not keep a restarted node from binding its port.
    sockopt::set_socket_reuseaddr(&socket, true)?;
    bind(&socket, &udp)?;
    listen(&socket, TCP_BACKLOG)?;
    Ok(socket.into())
}

fn has_no_ipv6(errno: rustix::io::Errno) -> bool {
    [
        rustix::io::Errno::AFNOSUPPORT,
        rustix::io::Errno::ADDRNOTAVAIL,
    ]
    .contains(&errno)
}

/// Looks up the route to `to`, optionally starting at `from`, and returns its source address.
pub(crate) fn route_source(from: Option<IpAddr>, to: SocketAddr) -> io::Result<IpAddr> {
    let from = from.unwrap_or_else(|| match to {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    });
    let socket = UdpSocket::bind((from, 0))?;
    // Connecting a UDP socket looks up the route and sends nothing.
    socket.connect(to)?;
    Ok(socket.local_addr()?.ip())
}

/// Whether a link's local address or route is gone. Unplugging a cable removes IPv6 addresses, and plugging it in does
/// not restore them.
pub fn is_lost(from: Option<IpAddr>, to: SocketAddr) -> bool {
    route_source(from, to).is_err_and(|error| {
        matches!(
            error.kind(),
            io::ErrorKind::NetworkUnreachable
                | io::ErrorKind::HostUnreachable
                | io::ErrorKind::AddrNotAvailable
        )
    })
}

fn bind_one_udp(listen: SocketAddr) -> io::Result<UdpSocket> {
    let socket = new_socket(listen, SocketType::DGRAM)?;
    enlarge_buffers(&socket);
    bind(&socket, &listen)?;
    Ok(socket.into())
}

fn new_socket(listen: SocketAddr, kind: SocketType) -> io::Result<OwnedFd> {
    let family = if listen.is_ipv6() {
        AddressFamily::INET6
    } else {
        AddressFamily::INET
    };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(family, kind, flags, None)?;
    if listen.is_ipv6() {
        sockopt::set_ipv6_v6only(&socket, !listen.ip().is_unspecified())?;
    }
    Ok(socket)
}

/// Best effort: without privilege the kernel grants what `net.core.rmem_max` allows.
fn enlarge_buffers(socket: impl AsFd) {
    let receive = sockopt::set_socket_recv_buffer_size_force(&socket, SOCKET_BUFFER_BYTES)
        .or_else(|_| sockopt::set_socket_recv_buffer_size(&socket, SOCKET_BUFFER_BYTES));
    let send = sockopt::set_socket_send_buffer_size_force(&socket, SOCKET_BUFFER_BYTES)
        .or_else(|_| sockopt::set_socket_send_buffer_size(&socket, SOCKET_BUFFER_BYTES));
    if let Err(error) = receive.and(send) {
        tracing::debug!(%error, "the socket keeps its default buffers");
    }
}

/// The smaller of the two buffers that the kernel has granted, in the unit of `net.core.rmem_max`.
pub(crate) fn granted_buffer_bytes(socket: impl AsFd) -> io::Result<usize> {
    let receive = sockopt::socket_recv_buffer_size(&socket)?;
    // Linux reports twice the size, because it also charges its own records to the buffer.
    Ok(receive.min(sockopt::socket_send_buffer_size(&socket)?) / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_smaller_granted_buffer_is_reported() {
        let socket = bind_udp("127.0.0.1:0".parse().unwrap()).unwrap();
        sockopt::set_socket_recv_buffer_size(&socket, 100_000).unwrap();
        assert_eq!(granted_buffer_bytes(&socket).unwrap(), 100_000);
        sockopt::set_socket_send_buffer_size(&socket, 50_000).unwrap();
        assert_eq!(granted_buffer_bytes(&socket).unwrap(), 50_000);
    }

    #[test]
    fn the_unspecified_address_hears_ipv4() {
        let socket = bind_udp("[::]:0".parse().unwrap()).unwrap();
        socket.set_nonblocking(false).unwrap();
        let port = socket.local_addr().unwrap().port();
        let client = UdpSocket::bind("127.0.0.1:0").unwrap();
        client.send_to(b"hello", ("127.0.0.1", port)).unwrap();
        let mut buffer = [0; 16];
        let (length, from) = socket.recv_from(&mut buffer).unwrap();
        assert_eq!(&buffer[..length], b"hello");
        assert_eq!(from.ip().to_canonical(), client.local_addr().unwrap().ip());
    }

    #[test]
    fn routes_are_lost_with_their_source_address() {
        let here: SocketAddr = "127.0.0.1:9".parse().unwrap();
        assert_eq!(route_source(None, here).unwrap(), here.ip());
        assert!(!is_lost(None, here));
        assert!(!is_lost(Some(here.ip()), here));
        // This address is reserved for documentation, so no host has it.
        assert!(is_lost(Some("192.0.2.1".parse().unwrap()), here));
    }

    #[test]
    fn a_chosen_port_is_free_for_tcp_too() {
        // With 100 of some 28,000 ports taken, about ten of the first choices collide.
        let any: SocketAddr = "127.0.0.77:0".parse().unwrap();
        let _taken: Vec<_> = (0..100).map(|_| TcpListener::bind(any).unwrap()).collect();
        for _ in 0..3000 {
            let (udp, tcp) = bind_both(any).unwrap();
            assert_eq!(
                udp.local_addr().unwrap(),
                tcp.unwrap().local_addr().unwrap()
            );
        }
    }

    #[test]
    fn a_busy_port_is_refused() {
        let socket = bind_udp("127.0.0.1:0".parse().unwrap()).unwrap();
        let error = bind_udp(socket.local_addr().unwrap()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
    }
}
