//! Processor architectures of agents and images.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The names are those of Docker's platforms, such as `linux/arm64`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Architecture {
    Amd64,
    Arm64,
    Arm,
    Riscv64,
    S390x,
}

impl Architecture {
    const ALL: [Self; 5] = [Self::Amd64, Self::Arm64, Self::Arm, Self::Riscv64, Self::S390x];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Amd64 => "amd64",
            Self::Arm64 => "arm64",
            Self::Arm => "arm",
            Self::Riscv64 => "riscv64",
            Self::S390x => "s390x",
        }
    }

    /// Also accepts the names of the kernel and of Rust.
    pub fn parse(name: &str) -> Option<Self> {
        match name {
            "x86_64" => Some(Self::Amd64),
            "aarch64" => Some(Self::Arm64),
            _ => Self::ALL.into_iter().find(|architecture| architecture.as_str() == name),
        }
    }

    /// Parses `linux/ARCHITECTURE[/VARIANT]`, or the architecture alone.
    pub fn of_platform(platform: &str) -> Option<Self> {
        Self::parse(platform.strip_prefix("linux/").unwrap_or(platform).split('/').next()?)
    }
}

impl fmt::Display for Architecture {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
