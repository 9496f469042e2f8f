//! Makes glibc keep no freed memory in reserve in workers, which are numerous and mostly idle. Without unsafe code this
//! is possible only through the environment, which a worker's children must not inherit.

use std::env::var_os;
use std::process::Command;

const VARIABLE: &str = "GLIBC_TUNABLES";
/// The tunables that disable per-size caches, per-thread heaps, free pages at the top of the heap, and cached thread
/// stacks.
const LOW_MEMORY_TUNABLES: &str = "glibc.malloc.tcache_count=0:glibc.malloc.mxfast=0:glibc.malloc.arena_max=1:\
    glibc.malloc.top_pad=0:glibc.malloc.trim_threshold=0:glibc.pthread.stack_cache_size=0";

/// The environment variable for a process that should save memory; `None` if the administrator has already set it.
#[must_use]
pub fn low_memory_env() -> Option<(&'static str, &'static str)> {
    (cfg!(target_env = "gnu") && var_os(VARIABLE).is_none()).then_some((VARIABLE, LOW_MEMORY_TUNABLES))
}

/// The tunables that disable only per-size caches and per-thread heaps.
const ONE_HEAP_TUNABLES: &str = "glibc.malloc.arena_max=1:glibc.malloc.tcache_count=0";

/// Like [`low_memory_env`], for a process with many short threads. Each of its heaps and caches would otherwise grow for
/// hours, up to the largest need of any thread.
#[must_use]
pub fn one_heap_env() -> Option<(&'static str, &'static str)> {
    low_memory_env().map(|(name, _)| (name, ONE_HEAP_TUNABLES))
}

/// glibc trims the heap only when a block of at least this size is freed.
const LARGE_BLOCK: usize = 64 << 10;

/// Returns the free pages at the top of the heap to the system. The block itself is never written to.
pub fn trim() {
    drop(std::hint::black_box(Vec::<u8>::with_capacity(LARGE_BLOCK)));
}

/// Removes that variable from a child's environment.
pub fn with_default_heap(command: &mut Command) -> &mut Command {
    if var_os(VARIABLE).is_some_and(|value| value == LOW_MEMORY_TUNABLES || value == ONE_HEAP_TUNABLES) {
        command.env_remove(VARIABLE)
    } else {
        command
    }
}
