//! The resource db: PostgreSQL.
