//! Has glibc keep no freed memory in reserve in workers: they are many, and rest most of the time. Without unsafe code only the environment can tell it
//! so, and what a worker starts must not inherit that.

use std::env::var_os;
use std::process::Command;

const VARIABLE: &str = "GLIBC_TUNABLES";
/// No caches for each size of block, no heap for each thread, no free pages at the end of the heap, no stacks of threads that have ended.
const SPARING: &str = "glibc.malloc.tcache_count=0:glibc.malloc.mxfast=0:glibc.malloc.arena_max=1:\
    glibc.malloc.top_pad=0:glibc.malloc.trim_threshold=0:glibc.pthread.stack_cache_size=0";

/// The variable for a process that is to spare memory; none where the administrator has set it.
#[must_use]
pub fn sparing() -> Option<(&'static str, &'static str)> {
    (cfg!(target_env = "gnu") && var_os(VARIABLE).is_none()).then_some((VARIABLE, SPARING))
}

/// glibc looks whether the end of the heap is free only when it gets back a block of at least this size.
const LARGE_BLOCK: usize = 64 << 10;

/// Has the free pages at the end of the heap given back to the system. The block itself is never written to.
pub fn give_back() {
    drop(std::hint::black_box(Vec::<u8>::with_capacity(LARGE_BLOCK)));
}

/// Keeps that variable from a process that this one starts.
pub fn as_usual(command: &mut Command) -> &mut Command {
    if var_os(VARIABLE).is_some_and(|value| value == SPARING) { command.env_remove(VARIABLE) } else { command }
}
