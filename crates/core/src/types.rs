//! The words that every part shares: role, state and error numbers, as protocol 0 numbers them.

use core::str::FromStr;

use serde::{Deserialize, Serialize};

/// What a node does for a resource, with its number in protocol 0 (where 0 is "undefined").
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    Hash,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    strum::Display,
    strum::IntoStaticStr,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
#[repr(u8)]
pub enum Role {
    /// Off: nothing is run, nothing is checked.
    Init = 1,
    /// Runs the resource.
    Primary = 2,
    /// Makes sure that the resource does not run here, and stands by.
    Secondary = 3,
    /// Polls everybody and complains to the secondaries.
    Watchdog = 4,
}

impl Role {
    /// All roles, in the order of their numbers.
    pub const ALL: [Self; 4] = [Self::Init, Self::Primary, Self::Secondary, Self::Watchdog];

    /// Its number.
    pub const fn to_wire(self) -> u8 {
        self as u8
    }

    /// The role of a number of protocol 0; `None` for "undefined" and for numbers that stand for nothing.
    pub fn from_wire(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|role| role.to_wire() == number)
    }

    /// The word for this role in the configuration, on the command line and in `status`.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// A word that is no role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a role: init, primary, secondary or watchdog")]
pub struct NotARole;

impl FromStr for Role {
    type Err = NotARole;

    fn from_str(word: &str) -> Result<Self, NotARole> {
        Self::ALL.into_iter().find(|role| role.as_str() == word).ok_or(NotARole)
    }
}

/// What is known of the resource on one node, with its number in protocol 0.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize, strum::Display, strum::IntoStaticStr,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
#[repr(u8)]
pub enum State {
    /// Nothing is known, or `status` gave no clear answer.
    #[default]
    Unknown = 0,
    /// Ready to run (an original may send it).
    #[strum(serialize = "ready to run")]
    Ready = 1,
    /// `start` runs, or has run and `status` does not yet say that the resource runs.
    Starting = 2,
    /// The resource runs.
    Run = 3,
    /// `stop` runs.
    Stopping = 4,
    /// The resource does not run.
    Stopped = 5,
    /// `stop` failed or outlived its time: the resource may still run.
    Failed = 6,
}

impl State {
    /// All states, in the order of their numbers.
    pub const ALL: [Self; 7] =
        [Self::Unknown, Self::Ready, Self::Starting, Self::Run, Self::Stopping, Self::Stopped, Self::Failed];

    /// Its number.
    pub const fn to_wire(self) -> u8 {
        self as u8
    }

    /// The state of a number of protocol 0; a number that stands for nothing says nothing: unknown.
    pub fn from_wire(number: u8) -> Self {
        Self::ALL.into_iter().find(|state| state.to_wire() == number).unwrap_or_default()
    }

    /// The word for this state in `status`.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// Error numbers of protocol 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i16)]
pub enum ErrorCode {
    /// No such resource.
    NoEntry = 1,
    /// The request lacks something or has a senseless value.
    Invalid = 2,
    /// Out of memory (only an original sends it).
    NoMemory = 3,
    /// The request is not known here.
    NotImplemented = 4,
    /// The request is not signed as it must be.
    Authentication = 5,
    /// Ours: the resource is paused.
    Paused = 6,
}

impl ErrorCode {
    /// The number on the wire.
    pub const fn to_wire(self) -> i16 {
        self as i16
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    #[test]
    fn every_role_survives_its_number_and_its_word() {
        for role in Role::ALL {
            assert_eq!(Role::from_wire(role.to_wire()), Some(role));
            assert_eq!(role.to_string().parse(), Ok(role));
        }
        assert_eq!(Role::from_wire(0), None);
        assert_eq!(Role::from_wire(9), None);
        assert_eq!("master".parse::<Role>(), Err(NotARole));
    }

    #[test]
    fn every_state_survives_its_number_and_an_unknown_number_is_unknown() {
        for state in State::ALL {
            assert_eq!(State::from_wire(state.to_wire()), state);
        }
        assert_eq!(State::from_wire(77), State::Unknown);
    }
}
