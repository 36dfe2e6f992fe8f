//! Sockets that send and receive raw Ethernet frames on one network interface (link).

use super::frame::GratuitousArp;
use crate::net::link::Link;
use nix::ifaddrs::getifaddrs;
use nix::sys::socket::{MsgFlags, bind, recv, send};
use socket2::{Domain, Protocol, Socket, Type};
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use tokio::io::unix::AsyncFd;

/// ARP's protocol number in network byte order.
const ARP_PROTOCOL: i32 = 0x0806_u16.to_be() as i32;

/// Sends frames on a link.
#[derive(Debug)]
pub(crate) struct PacketSender(Socket);

/// Receives gratuitous ARP announcements.
pub(crate) struct ArpReceiver(AsyncFd<PacketSocket>);

struct PacketSocket(Socket);

impl AsRawFd for PacketSocket {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

/// Opens a socket on the link for frames of one protocol. With protocol 0, the socket can only send.
fn open_socket(link: &Link, protocol: i32) -> io::Result<Socket> {
    let socket = Socket::new(Domain::PACKET, Type::RAW, Some(Protocol::from(protocol)))?;
    socket.set_nonblocking(true)?;
    let address =
        getifaddrs()?.filter(|i| i.interface_name == link.name).find_map(|i| i.address?.as_link_addr().copied());
    let address =
        address.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, format!("link {} not found", link.name)))?;
    bind(socket.as_raw_fd(), &address)?;
    Ok(socket)
}

impl PacketSender {
    pub(crate) fn open(link: &Link) -> io::Result<Self> {
        open_socket(link, 0).map(Self)
    }

    /// Sends a frame.
    pub(crate) fn send(&self, frame: &[u8]) -> io::Result<()> {
        send(self.0.as_raw_fd(), frame, MsgFlags::empty())?;
        Ok(())
    }
}

impl ArpReceiver {
    #[expect(deprecated, reason = "AsyncFd::new is sound for an owned descriptor, and its replacement is unsafe")]
    pub(crate) fn open(link: &Link) -> io::Result<Self> {
        Ok(Self(AsyncFd::new(PacketSocket(open_socket(link, ARP_PROTOCOL)?))?))
    }

    /// Waits for the next announcement. Cancelling the future loses no announcements.
    pub(crate) async fn recv(&self) -> io::Result<GratuitousArp> {
        let mut frame = [0; 64];
        loop {
            let mut ready = self.0.readable().await?;
            match recv(self.0.as_raw_fd(), &mut frame, MsgFlags::MSG_TRUNC) {
                Ok(length) => {
                    if let Some(arp) = GratuitousArp::parse(&frame[..length.min(frame.len())]) {
                        return Ok(arp);
                    }
                }
                Err(nix::errno::Errno::EAGAIN) => ready.clear_ready(),
                Err(e) => return Err(e.into()),
            }
        }
    }
}
