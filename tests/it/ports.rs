//! Free ports for tests. They are leased, so that several test processes can run on one machine.
//!
//! All are below the ephemeral range and the default range of tasks, so they stay free while a daemon restarts.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::atomic::{AtomicU32, Ordering};

use platformd::testkit::stop_listening;

/// Ports of one kind, in blocks of equal size.
struct Pool {
    first: u32,
    blocks: u32,
    block_size: u32,
    next: AtomicU32,
}

static DAEMON_PORTS: Pool = Pool { first: 12_000, blocks: 8_000, block_size: 1, next: AtomicU32::new(0) };
static TASK_PORTS: Pool = Pool { first: 20_000, blocks: 140, block_size: 64, next: AtomicU32::new(0) };

/// More than one test needs. Reached only if all tests run on one thread.
const LEASES_PER_THREAD_MAX: usize = 64;

thread_local! {
    /// A lease is an abstract socket. It ends with the thread of its test.
    static LEASES: RefCell<VecDeque<UnixDatagram>> = RefCell::default();
}

impl Pool {
    /// Returns the first port of a block that no other test has.
    fn lease(&self) -> u32 {
        let try_next = |_| {
            let block = (std::process::id() + self.next.fetch_add(1, Ordering::SeqCst)) % self.blocks;
            let port = self.first + block * self.block_size;
            let name = SocketAddr::from_abstract_name(format!("platformd-test-port-{port}")).unwrap();
            let lease = UnixDatagram::bind_addr(&name).ok()?;
            stop_listening(TcpListener::bind(format!("127.0.0.1:{port}")).ok()?);
            Some((port, lease))
        };
        let (port, lease) = (0..self.blocks).find_map(try_next).expect("a free port");
        LEASES.with_borrow_mut(|leases| {
            leases.push_front(lease);
            leases.truncate(LEASES_PER_THREAD_MAX);
        });
        port
    }
}

/// Free loopback addresses.
pub fn free_addresses(count: usize) -> Vec<String> {
    (0..count).map(|_| format!("127.0.0.1:{}", DAEMON_PORTS.lease())).collect()
}

/// A port range for the tasks of one agent, in the form of `--resources`.
pub fn task_ports() -> String {
    let from = TASK_PORTS.lease();
    format!("ports:[{from}-{}]", from + 60)
}
