//! The image of the container that holds the network of a pod. The agent makes it, so it needs no registry.

use std::io;

use bytes::Bytes;
use ring::digest::{SHA256, digest};
use serde_json::json;

use super::DockerDriver;
use super::engine::{CHANGE_TIMEOUT, within};
use crate::driver::DriverError;
use crate::driver_types::NETWORK_IMAGE;

const PROGRAM: &str = "hold";

/// Docker's name of the architecture, its number in ELF, and a loop that waits for a signal.
const MACHINE: (&str, u16, &[u8]) = if cfg!(target_arch = "aarch64") {
    // x0 to x3 = 0; x8 = 73 (ppoll); svc 0; b start
    ("arm64", 183, b"\x00\x00\x80\xd2\x01\x00\x80\xd2\x02\x00\x80\xd2\x03\x00\x80\xd2\x28\x09\x80\xd2\x01\x00\x00\xd4\xfa\xff\xff\x17")
} else {
    // eax = 34 (pause); syscall; jmp start
    ("amd64", 62, b"\xb8\x22\x00\x00\x00\x0f\x05\xeb\xf7")
};

/// A static program of one segment. platformd's own binary may need libraries of the host. Source: elf(5).
fn program() -> Vec<u8> {
    const ADDRESS: u64 = 0x40_0000;
    const HEADERS_BYTES: u64 = 64 + 56;
    let (_, machine, code) = MACHINE;
    let size = HEADERS_BYTES + code.len() as u64;
    let mut file = b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0".to_vec();
    // e_type, e_machine, e_version
    file.extend([2, machine, 1, 0].map(u16::to_le_bytes).concat());
    // e_entry, e_phoff, e_shoff
    file.extend([ADDRESS + HEADERS_BYTES, 64, 0].map(u64::to_le_bytes).concat());
    // e_flags, e_ehsize, e_phentsize, e_phnum, and no sections
    file.extend([0, 0, 64, 56, 1, 0, 0, 0].map(u16::to_le_bytes).concat());
    // PT_LOAD, readable and executable
    file.extend([1, 5].map(u32::to_le_bytes).concat());
    // p_offset, p_vaddr, p_paddr, p_filesz, p_memsz, p_align
    file.extend([0, ADDRESS, ADDRESS, size, size, 0x1_0000].map(u64::to_le_bytes).concat());
    [&file, code].concat()
}

fn archive(files: &[(&str, &[u8])]) -> io::Result<Vec<u8>> {
    let mut builder = tar::Builder::new(Vec::new());
    for (name, content) in files {
        let mut header = tar::Header::new_ustar();
        header.set_size(content.len() as u64);
        header.set_mode(0o555);
        header.set_uid(0);
        header.set_gid(0);
        builder.append_data(&mut header, name, *content)?;
    }
    builder.into_inner()
}

/// For `docker load`. It is the same each time.
fn image() -> io::Result<Vec<u8>> {
    let layer = archive(&[(PROGRAM, &program())])?;
    let config = json!({
        "architecture": MACHINE.0, "os": "linux",
        "config": {"Entrypoint": [format!("/{PROGRAM}")], "User": "65534:65534", "StopSignal": "SIGKILL"},
        "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{}", hex::encode(digest(&SHA256, &layer)))]},
    });
    let manifest = json!([{"Config": "config.json", "RepoTags": [NETWORK_IMAGE], "Layers": ["layer.tar"]}]);
    let (config, manifest) = (config.to_string(), manifest.to_string());
    archive(&[
        ("layer.tar", &layer),
        ("config.json", config.as_bytes()),
        ("manifest.json", manifest.as_bytes()),
    ])
}

impl DockerDriver {
    pub(super) async fn load_network_image(&self) -> Result<(), DriverError> {
        let what = format!("cannot load the image {NETWORK_IMAGE}");
        let image = image().map_err(|error| DriverError::Failed(format!("{what}: {error}")))?;
        let loading = self.engine.import(futures_util::stream::iter([Bytes::from(image)]));
        within(CHANGE_TIMEOUT, loading).await.map_err(|error| error.into_driver_error(what))
    }
}
