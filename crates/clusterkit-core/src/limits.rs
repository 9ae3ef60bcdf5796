//! All limits of this crate. Assertions check how they relate to each other.

/// Maximum length of a node id, in bytes.
pub const NODE_ID_BYTES_MAX: usize = 64;
/// Maximum length of a cluster name, in bytes.
pub const CLUSTER_NAME_BYTES_MAX: usize = 64;
/// Maximum number of nodes in a cluster.
pub const NODES_MAX: usize = 1_024;
/// Maximum number of partitions in a cluster: one for each slot of the key hash.
pub const PARTITIONS_MAX: u32 = crate::hash::SLOT_COUNT;
/// Maximum number of replicas of a partition.
pub const REPLICATION_FACTOR_MAX: u32 = 15;
/// Maximum number of nodes that vote in the control plane.
pub const VOTERS_MAX: usize = 5;
/// Maximum value of `expect`, the number of nodes that form a cluster.
pub const EXPECT_MAX: u32 = 64;
/// Maximum number of damaged replicas in one registration.
pub const DAMAGED_REPLICAS_MAX: usize = 1_024;
/// Maximum number of metadata entries of a node.
pub const METADATA_ENTRIES_MAX: usize = 64;
/// Maximum length of a metadata key, a metadata value, a zone or an address, in bytes.
pub const TEXT_BYTES_MAX: usize = 256;
/// Maximum weight of a node. The minimum is 1.
pub const WEIGHT_MAX: u32 = 1_000;
/// Maximum length of the name of a user or a role, in bytes.
pub const ACCESS_NAME_BYTES_MAX: usize = 64;
/// Maximum number of certificate authorities that a cluster remembers. Certificates lead to each of them.
pub const AUTHORITIES_MAX: usize = 4;
/// Maximum number of roles, in addition to the built-in ones.
pub const ROLES_MAX: usize = 256;
/// Maximum number of permissions of a role, and of roles of a user.
pub const ROLE_ENTRIES_MAX: usize = 32;
/// Maximum number of users.
pub const USERS_MAX: usize = 1_024;
/// Maximum number of tokens.
pub const TOKENS_MAX: usize = 4_096;
/// Maximum number of commands that the controller proposes in one round.
pub const COMMANDS_PER_ROUND_MAX: usize = 256;
/// Maximum number of commands in one entry of the control-plane log.
pub const COMMANDS_PER_ENTRY_MAX: usize = 512;
/// Maximum size of the commands in one entry of the control-plane log, in bytes. The largest entry forms the
/// largest cluster, whose nodes have all the metadata they may have; a test checks that it fits.
pub const ENTRY_BYTES_MAX: usize = 4 * 1024 * 1024;

const _: () = assert!(EXPECT_MAX as usize <= NODES_MAX);
const _: () = assert!(VOTERS_MAX % 2 == 1);
const _: () = assert!((REPLICATION_FACTOR_MAX as usize) < NODES_MAX);
const _: () = assert!(COMMANDS_PER_ROUND_MAX <= COMMANDS_PER_ENTRY_MAX);
