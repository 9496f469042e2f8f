//! Basic types used throughout hastmon: roles, states and error codes, numbered as in protocol 0.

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
    /// Runs nothing, but votes and complains to the secondaries if no primary runs the resource. In legacy mode it
    /// polls all nodes. The configuration keyword is `watchdog`.
    #[serde(rename = "watchdog")]
    #[strum(serialize = "watchdog")]
    Witness = 4,
}

impl Role {
    /// All roles, in the order of their numbers.
    pub const ALL: [Self; 4] = [Self::Init, Self::Primary, Self::Secondary, Self::Witness];

    /// The number of this role in protocol 0.
    pub const fn to_wire(self) -> u8 {
        self as u8
    }

    /// The role for a number of protocol 0. `None` for "undefined" and for unknown numbers.
    pub fn from_wire(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|role| role.to_wire() == number)
    }

    /// The name of this role in the configuration, on the command line and in `status`.
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// The role in a sentence, after "is". The manual calls a `watchdog` a witness.
    pub fn in_words(self) -> &'static str {
        if self == Self::Witness { "a witness" } else { self.as_str() }
    }
}

/// The error for a string that is not the name of a role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a role: init, primary, secondary or watchdog")]
pub struct NotARole;

impl FromStr for Role {
    type Err = NotARole;

    fn from_str(name: &str) -> Result<Self, NotARole> {
        Self::ALL.into_iter().find(|role| role.as_str() == name).ok_or(NotARole)
    }
}

/// The known state of the resource on one node, with its number in protocol 0.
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
    /// Ready to run. A legacy node may send this state.
    #[strum(serialize = "ready to run")]
    Ready = 1,
    /// `start` is running, or has finished and `status` has not yet reported the resource as running.
    Starting = 2,
    /// The resource runs.
    Run = 3,
    /// `stop` is running.
    Stopping = 4,
    /// The resource does not run.
    Stopped = 5,
    /// `stop` failed or timed out, so the resource may still be running.
    Failed = 6,
}

impl State {
    /// All states, in the order of their numbers.
    pub const ALL: [Self; 7] =
        [Self::Unknown, Self::Ready, Self::Starting, Self::Run, Self::Stopping, Self::Stopped, Self::Failed];

    /// The number of this state in protocol 0.
    pub const fn to_wire(self) -> u8 {
        self as u8
    }

    /// The state for a number of protocol 0. An unknown number gives the state `Unknown`.
    pub fn from_wire(number: u8) -> Self {
        Self::ALL.into_iter().find(|state| state.to_wire() == number).unwrap_or_default()
    }

    /// The name of this state in `status`.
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
    /// The request is incomplete or has an invalid value.
    Invalid = 2,
    /// Out of memory. Only a legacy node sends this.
    NoMemory = 3,
    /// The request type is not supported.
    NotImplemented = 4,
    /// The request is not signed correctly.
    Authentication = 5,
    /// The resource is paused. This code is an extension to protocol 0.
    Paused = 6,
    /// This host was replaced or removed. This code is an extension to protocol 0.
    Dismissed = 7,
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
    fn every_role_round_trips_through_its_number_and_name() {
        for role in Role::ALL {
            assert_eq!(Role::from_wire(role.to_wire()), Some(role));
            assert_eq!(role.to_string().parse(), Ok(role));
        }
        assert_eq!(Role::from_wire(0), None);
        assert_eq!(Role::from_wire(9), None);
        assert_eq!("master".parse::<Role>(), Err(NotARole));
    }

    #[test]
    fn every_state_round_trips_and_an_unknown_number_is_unknown() {
        for state in State::ALL {
            assert_eq!(State::from_wire(state.to_wire()), state);
        }
        assert_eq!(State::from_wire(77), State::Unknown);
    }
}
