//! Finds what decides the order of this server's indexes. A standby has the primary's indexes, and misses rows in them if
//! its own libraries sort differently.

use std::collections::{BTreeMap, BTreeSet};

use hastmon_replica::Audit;

use super::Memory;
use crate::connection::{Connection, QueryError};
use crate::instance::Instance;

/// The letters of the providers, in the order of [`Audit::COLLATIONS`]. The built-in one is the same on all hosts.
const PROVIDERS: [&str; 2] = ["c", "i"];
/// The collations that columns, indexes and domains name. `pg_depend` omits the built-in ones, such as `unicode`. `C` and
/// its variants have no version.
const NAMED: &str =
    "SELECT collprovider, pg_collation_actual_version(oid) FROM pg_collation WHERE collprovider IN ('c', 'i')
    AND oid IN (SELECT refobjid FROM pg_depend WHERE refclassid = 'pg_collation'::regclass
        UNION SELECT unnest(indcollation) FROM pg_index UNION SELECT unnest(partcollation) FROM pg_partitioned_table)";
/// The database's own collation.
const DEFAULT: &str = "SELECT datlocprovider, pg_database_collation_actual_version(oid) FROM pg_database WHERE datname = current_database()";
/// The same for PostgreSQL 14, where it is always one of the C library. All those have the library's version.
const DEFAULT_OF_14: &str = "(SELECT collprovider, pg_collation_actual_version(c.oid) FROM pg_collation c, pg_database
    WHERE datname = current_database() AND datcollate !~ '^(C|POSIX)($|[.])' AND collprovider = 'c'
        AND collcollate !~ '^(C|POSIX)($|[.])' LIMIT 1)";
/// ICU has one version for the locales with rules of their own, and a shorter one for the others. The first stands for both,
/// so that the result does not change with the collations in use, which the nodes read at different times.
const ICU_VERSION: &str = "SELECT pg_collation_actual_version(oid) FROM pg_collation
    WHERE collname = 'sv-x-icu' AND collnamespace = 'pg_catalog'::regnamespace";

/// The provider and the version of each collation that the connection's database uses.
pub(super) fn read(instance: &Instance, connection: &mut Connection) -> Result<BTreeSet<(String, String)>, QueryError> {
    let default = if instance.major() == Some(14) { DEFAULT_OF_14 } else { DEFAULT };
    let query = format!(
        "SELECT provider, coalesce(CASE provider WHEN 'i' THEN ({ICU_VERSION}) END, version)
        FROM ({NAMED} UNION {default}) AS used (provider, version)"
    );
    let rows = connection.query(&query)?.into_iter().flat_map(<[String; 2]>::try_from);
    Ok(rows.filter(|[_, version]| !version.is_empty()).map(Into::into).collect())
}

/// Adds the entries that the nodes compare, unless the administrator has exempted them. An unused provider may differ.
pub(super) fn add(memory: &Memory, settings: &mut BTreeMap<String, Option<String>>) {
    settings.entry(Audit::ARCHITECTURE.to_owned()).or_insert_with(|| Some(std::env::consts::ARCH.to_owned()));
    for (name, wanted) in Audit::COLLATIONS.into_iter().zip(PROVIDERS) {
        let used = memory.collations.values().flatten().filter(|(provider, _)| provider == wanted);
        let versions: BTreeSet<&str> = used.map(|(_, version)| version.as_str()).collect();
        let value = (!versions.is_empty()).then(|| Vec::from_iter(versions).join(" "));
        settings.entry(name.to_owned()).or_insert(value);
    }
}
