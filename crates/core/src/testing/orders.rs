//! The supervisor's calls to its role machine, represented as data so that tests and fuzzers can list and choose them.
//! The fuzz targets also include this file.

extern crate alloc;

use alloc::boxed::Box;
use alloc::string::String;

use super::machines::config::Resource;
use super::machines::lease::{GivenBack, Verdict};
use super::machines::pause::Pause;
use super::machines::tenure::Tenure;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Order {
    End { reason: String, successor: Option<String> },
    Leave { reason: String, goes_on: bool },
    LastWord { highest: u64 },
    Pause(Pause),
    MustStop,
    Polled,
    Complaint,
    Reconfigure(Box<Resource>),
    OneOfMany(bool),
    Bridge,
    Verdict(Verdict),
    Stand { highest: u64, released: bool, given_back: Option<GivenBack> },
    StandDown,
    ServedBy(Option<String>),
    PrimaryRuns,
    Complain { released: bool },
    HandOver(Option<String>),
    Force,
    Fenced { node: String, epoch: u64 },
}

impl Order {
    pub(crate) fn call(self, tenure: &mut Tenure) {
        match self {
            Self::End { reason, successor } => tenure.make_way(reason, successor),
            Self::Leave { reason, goes_on } => tenure.leave(reason, goes_on),
            Self::LastWord { highest } => tenure.have_last_word(highest),
            Self::Pause(pause) => tenure.on_pause(pause),
            Self::MustStop => tenure.must_stop(),
            Self::Polled => tenure.on_polled(),
            Self::Complaint => tenure.on_complaint(),
            Self::Reconfigure(resource) => tenure.reconfigure(resource),
            Self::OneOfMany(is) => tenure.set_one_of_many(is),
            Self::Bridge => tenure.bridge(),
            Self::Verdict(verdict) => tenure.on_own_verdict(&verdict),
            Self::Stand { highest, released, given_back } => tenure.stand(highest, released, given_back),
            Self::StandDown => tenure.stand_down(),
            Self::ServedBy(primary) => tenure.served_by(primary),
            Self::PrimaryRuns => tenure.hear_primary(),
            Self::Complain { released } => tenure.complain(released),
            Self::HandOver(to) => tenure.switch_over(to),
            Self::Force => tenure.force(),
            Self::Fenced { node, epoch } => tenure.on_fenced(node, epoch, true),
        }
    }
}
