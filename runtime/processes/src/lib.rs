//! Starts and identifies the processes that outlive the daemon, exchanges messages and open files
//! with them, and sets up their logs. The daemon, `shoal net`, the proxies and the supervisor call
//! it. It must not change the bytes on a control socket, because the other end may be another version.

mod channel;
mod control_socket;
pub mod deleted;
pub mod descriptors;
mod hang;
pub mod log;
mod pace;
mod process;
mod start;

pub use channel::Channel;
pub use control_socket::{ControlSocket, NewSocket};
pub use hang::{Hang, HangDetector, Patience, stays_stopped, unless_hung};
pub use pace::RepairPace;
pub use process::Process;
pub use start::{Exit, StartLimit, Starting, Startup, spawn_detached};
