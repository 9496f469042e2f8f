//! Operating system services in the form that hastmon uses: clock, alarm, pidfile, backgrounding, init process, log,
//! processes, realtime priority, service manager, process title and host name.
//!
//! Nothing here knows about roles or resources. The differences between Linux and FreeBSD are here, each explained
//! where it is made.

pub mod alarm;
pub mod background;
pub mod clock;
pub mod file;
pub mod filesystem;
pub mod heap;
pub mod init;
pub mod lease_timer;
pub mod load;
pub mod log;
pub mod pidfile;
pub mod process;
pub mod realtime;
pub mod reboot;
pub mod service;
pub mod sysexits;
pub mod task;
pub mod thread;
pub mod title;
pub mod watchdog;
