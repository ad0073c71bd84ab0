//! The group handle, its lifecycle and its background tasks.

mod attachment;
mod batch;
mod copy;
mod disk_pressure;
mod forward;
pub(crate) mod handle;
mod inner;
mod lifecycle;
mod members;
mod open;
pub(crate) mod options;
mod path;
mod periods;
mod raise;
pub(crate) mod status;
mod tick;
mod transfer;

pub use attachment::{Attachment, Woken};
pub use copy::BackupError;
pub use forward::LeaseRead;
pub use handle::Group;
pub use lifecycle::ShutdownError;
pub use members::{ChangeError, VoterChange, tolerated_losses};
pub use options::{GroupOptions, LevelCeiling};
pub use status::{CheckpointStatus, GroupMeasures, GroupStatus, NodeRole, Progress};
