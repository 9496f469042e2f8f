//! The resource cache: Redis.
