//! The supervisor's calls to its role machine, represented as data so that tests and fuzzers can list and choose them.
//! The fuzz targets also include this file.

extern crate alloc;

use alloc::boxed::Box;
use alloc::string::String;

use super::machines::config::Resource;
use super::machines::lease::{ReleasedLease, VoteReply};
use super::machines::pause::Pause;
use super::machines::role::RoleMachine;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RoleCall {
    End { reason: String, successor: Option<String> },
    Leave { reason: String, goes_on: bool },
    FinalMessage { highest: u64 },
    Pause(Pause),
    MustStop,
    Polled,
    Complaint,
    Reconfigure(Box<Resource>),
    ShedsLoad(bool),
    ExtendForRestart,
    VoteReply(VoteReply),
    Campaign { highest: u64, released: bool, given_back: Option<ReleasedLease> },
    StopCampaign,
    ServedBy(Option<String>),
    PrimaryRuns,
    Complain { released: bool },
    HandOver(Option<String>),
    Force,
    Fenced { node: String, epoch: u64 },
}

impl RoleCall {
    pub(crate) fn apply(self, machine: &mut RoleMachine) {
        match self {
            Self::End { reason, successor } => machine.shut_down_for_next(reason, successor),
            Self::Leave { reason, goes_on } => machine.shut_down_final(reason, goes_on),
            Self::FinalMessage { highest } => machine.on_daemon_exit(highest),
            Self::Pause(pause) => machine.on_pause(pause),
            Self::MustStop => machine.require_stop(),
            Self::Polled => machine.on_polled(),
            Self::Complaint => machine.on_complaint(),
            Self::Reconfigure(resource) => machine.reconfigure(resource),
            Self::ShedsLoad(is) => machine.set_sheds_load(is),
            Self::ExtendForRestart => machine.extend_for_restart(),
            Self::VoteReply(reply) => machine.on_own_vote_reply(&reply),
            Self::Campaign { highest, released, given_back } => machine.campaign(highest, released, given_back),
            Self::StopCampaign => machine.stop_campaign(),
            Self::ServedBy(primary) => machine.set_primary(primary),
            Self::PrimaryRuns => machine.on_primary_running(),
            Self::Complain { released } => machine.complain(released),
            Self::HandOver(to) => machine.switch_over(to),
            Self::Force => machine.force(),
            Self::Fenced { node, epoch } => machine.on_fenced(node, epoch, true),
        }
    }
}
