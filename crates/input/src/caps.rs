//! Size limits of the files that are read into memory.

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;

/// Maximum size of a file with an API key. A key has 84 bytes.
pub const KEY_FILE_BYTES_MAX: u64 = 16 * KIB;
/// Maximum size of a certificate, private key or CA bundle. A system's bundle has about 200 KiB.
pub const PEM_FILE_BYTES_MAX: u64 = 4 * MIB;
/// Maximum size of a cluster file.
pub const CLUSTER_FILE_BYTES_MAX: u64 = MIB;
/// Maximum size of a resource file in TOML or YAML. 10,000 resources take about 2 MiB.
pub const RESOURCE_FILE_BYTES_MAX: u64 = 16 * MIB;
/// Maximum size of a resource file in JSON. `resource list --json` prints about 600 bytes for each
/// resource, and JSON needs the least memory to parse.
pub const RESOURCE_JSON_BYTES_MAX: u64 = 64 * MIB;
