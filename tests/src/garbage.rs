//! Random packets to the peer port of a host.

use std::net::UdpSocket;
use std::process::Command;
use std::time::Duration;
use std::{env, thread};

use crate::files::noise;
use crate::helper_process;
use crate::lab::Host;

/// The port on which nodes talk.
const PEER_PORT: u16 = 65000;

/// The environment variable that starts the garbage sender: `ADDRESS:PORT`.
const GARBAGE_TO: &str = "DFNODE_E2E_GARBAGE_TO";

const GARBAGE_PACKETS: u64 = 20_000;

/// Returns a command that sends garbage from one host to the peer port of another.
pub fn garbage(from: &Host, to: &Host) -> Command {
    let address = format!("{}:{PEER_PORT}", to.v4());
    helper_process::shared(from, GARBAGE_TO, &address)
}

/// Sends garbage if [`GARBAGE_TO`] is set, and returns at once otherwise.
pub(crate) fn send_if_requested() {
    let Ok(to) = env::var(GARBAGE_TO) else { return };
    let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
    socket.connect(&to).unwrap();
    for number in 0..GARBAGE_PACKETS {
        let mut packet = noise(number, usize::try_from(number * 7 % 1400).unwrap());
        // Vary the first byte: QUIC long and short headers, and sealed gossip.
        if let Some(first) = packet.first_mut() {
            *first = [0xc0, 0x40, 0x00, 0x80, *first][usize::try_from(number % 5).unwrap()];
        }
        // A valid QUIC version gets further into the parser.
        if number % 10 == 0 && packet.len() > 5 {
            packet[1..5].copy_from_slice(&1u32.to_be_bytes());
        }
        // Ignore "port unreachable" errors and keep sending.
        let _ = socket.send(&packet);
        if number % 100 == 0 {
            thread::sleep(Duration::from_millis(1));
        }
    }
}
