//! What the operating system offers, in the form that hastmon uses it: clock, alarm, pidfile, background, first process, log, process, realtime,
//! service manager, title, host name.
//! Nothing here knows roles or decides anything about a resource.
//! Linux and FreeBSD differ only in here; each difference is said where it is made.

pub mod alarm;
pub mod background;
pub mod clock;
pub mod file;
pub mod filesystem;
pub mod heap;
pub mod host;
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
pub mod thread;
pub mod title;
pub(crate) mod watchdog;
