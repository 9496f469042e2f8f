//! Flaws that the model check must detect: each breaks one rule of the voter, the holder or their environment. They are
//! injected from outside, so the real voter and claim need no code for them.

use hastmon_config::time::{Duration, Instant};
use hastmon_lease::claim::Claim;
use hastmon_lease::record::VoteRecord;
use hastmon_lease::voter::Voter;
use hastmon_lease::{Grant, LeaseTerms, Release, VoteKind, VoteRequest, Voters};

use crate::world::voters;

/// A broken rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flaw {
    /// The vote is granted to any requester, even while it is bound.
    VotesWhileBound,
    /// A vote is bound only for the hold, without the drift.
    BindsWithoutDrift,
    /// After a restart, the recorded vote is not bound.
    ForgetsTheVoteAtRestart,
    /// A voter that finds no record votes at once.
    VotesWithoutRecord,
    /// The epoch need not be above the highest seen.
    VotesForOldEpochs,
    /// The vote is granted although it could not be written.
    VotesUnwritten,
    /// A vote that could not be written is granted at the next renewal.
    RenewsWhatIsNotWritten,
    /// A renewal may bind for longer than was recorded.
    HoldGrows,
    /// A release from any node frees the vote.
    ReleasedByAnybody,
    /// A release frees leases that were won after it.
    OldReleaseFreesNewLease,
    /// A renewal that comes after the release is accepted.
    RenewsAfterRelease,
    /// Any node may get a vote that is reserved for a successor.
    IgnoresTheSuccessor,
    /// One vote is enough.
    OneVoteWins,
    /// The lease counts from the reply instead of the request.
    CountsFromTheReply,
    /// New terms take effect without a new epoch.
    NewTermsAtOnce,
    /// `stop` takes longer than its budget, and nobody is informed.
    StopsTooSlowly,
    /// The votes are released before `stop` has finished.
    ReleasesBeforeItHasStopped,
}

impl Flaw {
    pub(crate) fn claim(flaw: Option<Self>, name: &str, terms: LeaseTerms) -> Claim {
        let voters = if flaw == Some(Self::OneVoteWins) { Voters::new([name.to_owned()]) } else { voters() };
        Claim::new(name, voters, terms)
    }

    pub(crate) fn stop_budget(flaw: Option<Self>, stop: Duration) -> Duration {
        if flaw == Some(Self::StopsTooSlowly) { stop * 2 } else { stop }
    }

    pub(crate) fn without_record(flaw: Option<Self>, now: Instant, hold: Duration) -> Voter {
        if flaw == Some(Self::VotesWithoutRecord) {
            return Voter::new(now, voters(), None);
        }
        Voter::new_or_lost(now, voters(), hold)
    }

    pub(crate) fn found(flaw: Option<Self>, record: Option<VoteRecord>) -> Option<VoteRecord> {
        if flaw == Some(Self::ForgetsTheVoteAtRestart) {
            return record.map(|record| VoteRecord { hold: Duration::ZERO, ..record });
        }
        record
    }

    /// Applies the flaw before a request: may reset the voter, and returns the request that the voter receives.
    pub(crate) fn before_request(
        flaw: Option<Self>,
        voter: &mut Voter,
        now: Instant,
        from: &str,
        request: &VoteRequest,
    ) -> VoteRequest {
        let bound = voter.bound(now).map(|bound| (bound.holder.to_owned(), bound.epoch));
        let free = |epoch| {
            Voter::new(
                now,
                voters(),
                Some(VoteRecord {
                    holder: from.to_owned(),
                    epoch,
                    hold: Duration::ZERO,
                    voters: voters(),
                    pinned: false,
                    pinned_for: None,
                    is_only_copy: false,
                    has_casting_vote: false,
                    in_sync: None,
                }),
            )
        };
        match flaw {
            Some(Self::VotesWhileBound) if bound.as_ref().is_some_and(|(holder, _)| holder != from) => {
                *voter = free(voter.highest_epoch());
            }
            Some(Self::VotesForOldEpochs) if bound.is_none() => *voter = free(0),
            Some(Self::BindsWithoutDrift) => return VoteRequest { hold: request.hold * 100 / 101, ..request.clone() },
            Some(Self::HoldGrows)
                if request.kind == VoteKind::Renew && bound == Some((from.to_owned(), request.epoch)) =>
            {
                let (hold, pinned) = (request.hold, request.pinned);
                let record = VoteRecord {
                    holder: from.to_owned(),
                    epoch: request.epoch,
                    hold,
                    voters: voters(),
                    pinned,
                    pinned_for: request.pinned_for,
                    is_only_copy: false,
                    has_casting_vote: false,
                    in_sync: None,
                };
                *voter = Voter::new(now, voters(), Some(record));
            }
            _ => {}
        }
        request.clone()
    }

    pub(crate) fn before_release(flaw: Option<Self>, voter: &mut Voter, now: Instant, release: &Release) -> Release {
        let holder = voter.bound(now).map(|bound| bound.holder.to_owned());
        match flaw {
            Some(Self::ReleasedByAnybody) => Release {
                node: holder.unwrap_or_else(|| release.node.clone()),
                epoch: release.epoch.max(voter.highest_epoch()),
                ..release.clone()
            },
            Some(Self::OldReleaseFreesNewLease) => {
                Release { epoch: release.epoch.max(voter.highest_epoch()), ..release.clone() }
            }
            Some(Self::IgnoresTheSuccessor) => Release { successor: None, ..release.clone() },
            _ => release.clone(),
        }
    }

    pub(crate) fn after_release(flaw: Option<Self>, voter: &mut Voter, now: Instant) {
        if flaw == Some(Self::RenewsAfterRelease) {
            let (holder, epoch) = (String::new(), voter.highest_epoch());
            let record = VoteRecord {
                holder,
                epoch,
                hold: Duration::ZERO,
                voters: voters(),
                pinned: false,
                pinned_for: None,
                is_only_copy: false,
                has_casting_vote: false,
                in_sync: None,
            };
            *voter = Voter::new(now, voters(), Some(record));
        }
    }

    pub(crate) fn reload(flaw: Option<Self>, claim: &mut Claim, terms: LeaseTerms) {
        if matches!(flaw, Some(Self::NewTermsAtOnce | Self::HoldGrows))
            && let (Some(epoch), Some(until)) = (claim.epoch(), claim.until())
        {
            let mut new = Claim::new(claim.me(), voters(), terms);
            new.resume(Grant { epoch, until, terms });
            *claim = new;
            return;
        }
        claim.reconfigure(voters(), terms);
    }
}
