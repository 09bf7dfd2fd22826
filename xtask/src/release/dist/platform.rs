//! The platforms that the kubectl plugin is released for.

use std::fmt;

use crate::packaging::arch::Arch;
use crate::packaging::binaries::PLUGIN;

/// Named as in Go and krew.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Os {
    Linux,
    Darwin,
    Windows,
}

impl fmt::Display for Os {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Linux => "linux",
            Self::Darwin => "darwin",
            Self::Windows => "windows",
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Platform {
    pub(super) os: Os,
    pub(super) arch: Arch,
}

impl Platform {
    /// Reads the platform from the header of a Mach-O or PE executable.
    pub(super) fn of_executable(bytes: &[u8]) -> Option<Self> {
        let (os, arch) = match bytes {
            // MH_MAGIC_64 and the CPU type, both little-endian.
            [0xcf, 0xfa, 0xed, 0xfe, 0x07, 0, 0, 1, ..] => (Os::Darwin, Arch::Amd64),
            [0xcf, 0xfa, 0xed, 0xfe, 0x0c, 0, 0, 1, ..] => (Os::Darwin, Arch::Arm64),
            [b'M', b'Z', ..] => {
                // The DOS header ends with the offset of the PE signature, which the machine type follows.
                let offset = u32::from_le_bytes(bytes.get(0x3c..0x40)?.try_into().ok()?);
                match bytes.get(usize::try_from(offset).ok()?..)? {
                    [b'P', b'E', 0, 0, 0x64, 0x86, ..] => (Os::Windows, Arch::Amd64),
                    [b'P', b'E', 0, 0, 0x64, 0xaa, ..] => (Os::Windows, Arch::Arm64),
                    _ => return None,
                }
            }
            _ => return None,
        };
        Some(Self { os, arch })
    }

    /// The file name of the installed plugin.
    pub(super) fn executable(self) -> String {
        format!("{PLUGIN}{}", self.extension())
    }

    /// The file name of the plugin in a directory that holds several platforms.
    pub(super) fn bare_binary(self) -> String {
        format!("{PLUGIN}-{self}{}", self.extension())
    }

    /// The file name of the plugin's archive.
    pub(super) fn archive(self) -> String {
        format!("{PLUGIN}-{self}.tar.gz")
    }

    fn extension(self) -> &'static str {
        if self.os == Os::Windows { ".exe" } else { "" }
    }
}

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.os, self.arch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mach_o(cpu: u32) -> Vec<u8> {
        [0xfeed_facf, cpu].map(u32::to_le_bytes).concat()
    }

    fn pe(machine: u16) -> Vec<u8> {
        let mut bytes = b"MZ".to_vec();
        bytes.resize(0x108, 0);
        bytes[0x3c..0x40].copy_from_slice(&0x108_u32.to_le_bytes());
        bytes.extend(b"PE\0\0");
        bytes.extend(machine.to_le_bytes());
        bytes
    }

    #[test]
    fn reads_platform_from_a_complete_header() {
        for (header, expected) in [
            (mach_o(0x0100_0007), "darwin-amd64"),
            (mach_o(0x0100_000c), "darwin-arm64"),
            (pe(0x8664), "windows-amd64"),
            (pe(0xaa64), "windows-arm64"),
        ] {
            assert_eq!(Platform::of_executable(&header).unwrap().to_string(), expected);
            for length in 0..header.len() {
                assert_eq!(Platform::of_executable(&header[..length]), None);
            }
        }
    }

    #[test]
    fn rejects_other_cpus_and_formats() {
        for header in [mach_o(7), pe(0x14c), b"\x7fELF\x02\x01\x01\0".to_vec()] {
            assert_eq!(Platform::of_executable(&header), None);
        }
    }
}
