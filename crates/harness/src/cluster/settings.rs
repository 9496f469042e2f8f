//! The settings of a cluster. The soak test lists their variables at the top of its main.rs.

use std::str::FromStr;
use std::time::Duration;

use crate::cluster::machine::DatabaseDisk;
use crate::cluster::site::RESOURCES;
use crate::random::Random;

/// How long each check waits before the round is bad.
#[derive(Clone, Copy)]
pub struct Limits {
    /// For the operator's command to end, after the faults have.
    pub command: Duration,
    /// For the OK.
    pub recovery: Duration,
    /// For the clients to be served after an OK. They may first have to give up a request.
    pub service: Duration,
    /// For the clients to be served after the power loss that follows an OK.
    pub failover: Duration,
}

impl Limits {
    /// For a machine that is busy with other tests: only a cluster that is stuck exceeds these.
    pub const PATIENT: Self = {
        let limit = Duration::from_secs(120);
        Self { command: limit, recovery: limit, service: limit, failover: limit }
    };
}

#[derive(Clone)]
pub struct Settings {
    pub seed: u32,
    pub members: &'static [&'static str],
    /// The resources in the configuration.
    pub resources: &'static [&'static str],
    pub uses_pgbouncer: bool,
    /// The clients of db reach each server at its own address, and write more often.
    pub has_direct_clients: bool,
    pub database_disk: Option<DatabaseDisk>,
    /// The size of a service's data, for which the nodes get further room in /var/lib.
    pub data_megabytes: u32,
    pub has_groups: bool,
    pub has_alerts: bool,
    /// The container of stack also runs PostgreSQL.
    pub has_database_in_stack: bool,
    /// A further line for the resources db and shop.
    pub line: String,
    /// The options of the `mariadb` line.
    pub mariadb_options: String,
    /// Further clients change the tables of shop, all copies are compared, and no advice is followed after one fault.
    pub is_chaos: bool,
    /// The names to choose from, separated by commas; empty for all.
    pub commands: String,
    pub faults: String,
    /// The recovery sequences that all rounds play in turn, or `all`; empty for a random mix with other rounds.
    pub recoveries: String,
    pub two_faults_percent: usize,
    pub power_loss_percent: usize,
    pub limits: Limits,
}

impl Settings {
    /// These hosts and resources with patient limits, whatever the variables say.
    pub fn new(members: &'static [&'static str], resources: &'static [&'static str]) -> Self {
        Self {
            seed: 1,
            members,
            resources,
            uses_pgbouncer: false,
            has_groups: true,
            has_database_in_stack: false,
            has_alerts: false,
            has_direct_clients: false,
            database_disk: None,
            data_megabytes: 0,
            line: String::new(),
            mariadb_options: String::new(),
            is_chaos: false,
            commands: String::new(),
            faults: String::new(),
            recoveries: String::new(),
            two_faults_percent: 0,
            power_loss_percent: 0,
            limits: Limits::PATIENT,
        }
    }

    pub fn from_environment() -> Self {
        let limit = Duration::from_secs(variable("HASTMON_SOAK_LIMIT").unwrap_or(60));
        let names = variable("HASTMON_SOAK_RESOURCES").unwrap_or_else(|| "db,cache,web".to_owned());
        let known = |name: &str| RESOURCES.into_iter().find(|known| *known == name).expect("a resource's name");
        let resources: &[&str] = names.split(',').map(known).collect::<Vec<_>>().leak();
        Self {
            seed: variable("HASTMON_TEST_SEED").unwrap_or(1),
            members: match (variable::<u8>("HASTMON_SOAK_PAIR"), variable::<u8>("HASTMON_TEST_COPIES")) {
                (Some(1), _) => &["a", "b"],
                (_, Some(3)) => &["a", "b", "c"],
                _ => &["a", "b", "w"],
            },
            resources,
            uses_pgbouncer: resources.contains(&"db") && variable("HASTMON_SOAK_PGBOUNCER") != Some(0),
            has_alerts: false,
            has_direct_clients: false,
            database_disk: None,
            data_megabytes: 0,
            has_database_in_stack: true,
            has_groups: variable("HASTMON_SOAK_CGROUPS") != Some(0),
            line: variable("HASTMON_SOAK_LINE").unwrap_or_default(),
            mariadb_options: variable("HASTMON_SOAK_MARIADB").unwrap_or_default(),
            is_chaos: false,
            commands: variable("HASTMON_SOAK_COMMANDS").unwrap_or_default(),
            faults: variable("HASTMON_SOAK_FAULTS").unwrap_or_default(),
            recoveries: variable("HASTMON_SOAK_RECOVERIES").unwrap_or_default(),
            two_faults_percent: variable("HASTMON_SOAK_TWO_FAULTS").unwrap_or(25),
            power_loss_percent: variable("HASTMON_SOAK_POWER_LOSS").unwrap_or(20),
            limits: Limits {
                command: limit,
                recovery: limit,
                service: Duration::from_secs(6),
                failover: Duration::from_secs(25),
            },
        }
    }

    pub fn has(&self, resource: &str) -> bool {
        self.resources.contains(&resource)
    }

    pub fn is_pair(&self) -> bool {
        self.members.len() == 2
    }

    /// Picks one of the `preferred` resources that this run has, or else any of its resources.
    pub fn pick_resource(&self, random: &mut Random, preferred: &[&'static str]) -> &'static str {
        let present: Vec<_> = preferred.iter().copied().filter(|resource| self.has(resource)).collect();
        random.pick(if present.is_empty() { self.resources } else { &present })
    }
}

pub fn variable<T: FromStr>(name: &str) -> Option<T> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} has the invalid value {text:?}")))
}

/// The entries of a table that a list of `names` allows. `entry` returns an entry's name and weight.
pub struct Choice<T: 'static>(Vec<&'static T>);

impl<T> Choice<T> {
    pub fn new(table: &'static [T], names: &str, entry: impl Fn(&T) -> (&str, usize)) -> Self {
        let known: Vec<&str> = table.iter().map(|it| entry(it).0).collect();
        let wanted: Vec<&str> = names.split_terminator(',').collect();
        assert!(wanted.iter().all(|name| known.contains(name)), "{names}: the names are {}", known.join(","));
        let allowed = table.iter().filter(|it| wanted.is_empty() || wanted.contains(&entry(it).0));
        Self(allowed.flat_map(|it| std::iter::repeat_n(it, entry(it).1)).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The entry for a round, if the rounds take the entries in turn.
    pub fn in_turn(&self, number: u32) -> &'static T {
        assert!(!self.0.is_empty(), "none of the names suits this cluster");
        self.0[usize::try_from(number.saturating_sub(1)).unwrap() % self.0.len()]
    }

    pub fn pick(&self, random: &mut Random) -> &'static T {
        assert!(!self.0.is_empty(), "none of the names suits this cluster");
        random.pick(&self.0)
    }
}
