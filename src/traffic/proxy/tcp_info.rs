//! The kernel's state of a TCP connection.

use std::os::fd::AsRawFd;

/// The start of `struct tcp_info`. Source: `include/uapi/linux/tcp.h`; fields are only ever appended.
#[derive(Default)]
#[repr(C)]
pub struct TcpInfo {
    _state_to_retransmits: [u8; 3],
    /// Window probes or keep-alive probes without an answer.
    pub probes: u8,
    _backoff_to_rcv_mss: [u32; 5],
    /// Segments that were sent and not acknowledged.
    pub unacked: u32,
    _sacked_to_fackets: [u32; 4],
    /// Milliseconds ago.
    pub last_data_sent: u32,
    _last_ack_sent_to_last_data_recv: [u32; 2],
    /// Milliseconds ago.
    pub last_ack_recv: u32,
    _pmtu_to_segs_in: [u32; 21],
    pub notsent_bytes: u32,
}

const _: () = assert!(size_of::<TcpInfo>() == 148);

impl TcpInfo {
    #[expect(unsafe_code, reason = "rustix has no wrapper for TCP_INFO")]
    pub fn of(stream: &impl AsRawFd) -> Option<Self> {
        let mut info = Self::default();
        let mut length = libc::socklen_t::try_from(size_of::<Self>()).ok()?;
        let (fd, target) = (stream.as_raw_fd(), (&raw mut info).cast());
        // SAFETY: the kernel writes at most `length` bytes to `info`, which consists of integers only.
        let result =
            unsafe { libc::getsockopt(fd, libc::IPPROTO_TCP, libc::TCP_INFO, target, &raw mut length) };
        (result == 0).then_some(info)
    }
}
