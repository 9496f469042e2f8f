//! The one description of a move that would work, but do harm. The decisions read the veto, and its finding is made from
//! it, so a report cannot disagree with what happens.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::cause::CauseName;
use crate::finding::{Finding, Remedy, with_remedies};
use crate::message::Message;
use crate::public;

/// The harm that a move would do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Hazard {
    /// Another version of a container image could migrate or damage the data.
    OtherImage,
    /// The server would misread the primary's indexes.
    OtherSorting,
    /// The copy has all writes, but could serve other data than the primary.
    WrongResults,
    /// A hazard that another release has not named, or that this one does not know.
    #[default]
    #[serde(other)]
    Unknown,
}

/// The moves that a veto stops.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stops {
    /// Only those that the primary begins, such as a failback or a drain.
    PlannedMoves,
    /// Failovers too.
    #[default]
    #[serde(other)]
    AllMoves,
}

/// The least order of an operator that overrides a veto.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Order {
    /// A switchover that names the node, or `role primary` there.
    Switchover,
    /// A takeover, which needs the primary to be gone.
    #[default]
    #[serde(other)]
    Takeover,
}

/// Why a move to one node would do harm. Its texts are served over HTTP, so they have only names and hastmon's own words.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Veto {
    /// The harm.
    #[serde(default)]
    pub hazard: Hazard,
    /// The moves that it stops.
    #[serde(default)]
    pub stops: Stops,
    /// The order that overrides it.
    #[serde(default)]
    pub order: Order,
    /// The evidence. Every release promotes a copy only by a takeover if its report has a field of this name.
    #[serde(rename = "doubt")]
    pub why: String,
    /// How to end the hazard. Empty if it ends by itself.
    #[serde(default)]
    pub repair: String,
}

impl Veto {
    /// The veto against a copy that could serve other data than the primary.
    pub fn wrong_results(why: impl Into<String>, repair: &str) -> Self {
        let (hazard, stops, order) = (Hazard::WrongResults, Stops::AllMoves, Order::Takeover);
        Self { hazard, stops, order, why: why.into(), repair: repair.into() }
    }

    /// The veto against a server that would misread the primary's indexes.
    pub fn other_sorting() -> Self {
        Self {
            hazard: Hazard::OtherSorting,
            stops: Stops::AllMoves,
            order: Order::Switchover,
            why: "its indexes would miss rows, unless you run reindexdb --all before clients write".into(),
            repair: "Use the same operating system as on the primary".into(),
        }
    }

    /// The veto against a node that would start other container images than the last primary.
    pub fn other_image(why: impl Into<String>) -> Self {
        let (hazard, stops, order) = (Hazard::OtherImage, Stops::AllMoves, Order::Switchover);
        Self { hazard, stops, order, why: why.into(), repair: String::new() }
    }

    /// Whether it keeps the node from starting the resource. `is_named`: an operator has asked for this node.
    pub fn bars(&self, is_named: bool) -> bool {
        self.stops == Stops::AllMoves && !(is_named && self.order == Order::Switchover)
    }

    /// The finding about a move of `resource` to `node`.
    pub fn finding(&self, resource: &str, node: &str, is_critical: bool) -> Finding {
        let (cause, summary) = match self.hazard {
            Hazard::OtherImage => (CauseName::StackCannotStart, public!("{node} lacks the primary's container images")),
            Hazard::OtherSorting => {
                (CauseName::StandbyNotReady, public!("the server on {node} sorts text differently"))
            }
            Hazard::WrongResults => {
                (CauseName::StandbyNotInSync, public!("the copy on {node} could serve wrong results"))
            }
            Hazard::Unknown => (CauseName::StandbyNotInSync, public!("a move to {node} would do harm")),
        };
        let effect = match self.stops {
            Stops::PlannedMoves => public!("a planned move to {node} needs your order: "),
            Stops::AllMoves => public!("{node} takes over only by your order: "),
        };
        Finding::new(cause, is_critical, summary)
            .because(effect + Message::public(&self.why))
            .with(self.remedies(resource, node))
    }

    /// The reason and the repair in one line, for a sentence that has named the node.
    pub fn describe(&self) -> Message {
        with_remedies(self.reason(), self.repair().as_slice())
    }

    /// The same with the orders.
    pub fn explain(&self, resource: &str, node: &str) -> Message {
        with_remedies(self.reason(), &self.remedies(resource, node))
    }

    fn reason(&self) -> Message {
        let head = match self.hazard {
            Hazard::OtherImage => "it has another image: ",
            Hazard::OtherSorting => "it sorts text differently: ",
            Hazard::WrongResults | Hazard::Unknown => "",
        };
        public!("{head}{}", self.why)
    }

    fn repair(&self) -> Option<Remedy> {
        (!self.repair.is_empty()).then(|| Remedy::advice(Message::public(&self.repair)))
    }

    fn remedies(&self, resource: &str, node: &str) -> Vec<Remedy> {
        let mut remedies = Vec::from_iter(self.repair());
        if self.order == Order::Takeover {
            if remedies.is_empty() {
                remedies.push(Remedy::advice(public!("Remove that cause on {node}")));
            }
            remedies.push(Remedy::on(
                "Or if the primary is lost, and you accept that harm",
                node,
                format!("hastmonctl takeover {resource}"),
            ));
            return remedies;
        }
        let switchover = format!("hastmonctl switchover {resource} {node}");
        remedies.push(Remedy::Advice("To start it anyway:".into(), Some(switchover)));
        if self.stops == Stops::AllMoves {
            remedies.push(Remedy::on("Or if there is no primary", node, format!("hastmonctl role primary {resource}")));
        }
        remedies
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finding_advises_exactly_the_orders_that_override_the_veto() {
        let planned = Veto { stops: Stops::PlannedMoves, ..Veto::other_sorting() };
        for (veto, bars, commands) in [
            (Veto::wrong_results("why", ""), [true, true], "takeover db"),
            (Veto::other_image("why"), [true, false], "switchover db b, role primary db"),
            (planned, [false, false], "switchover db b"),
        ] {
            assert_eq!([false, true].map(|is_named| veto.bars(is_named)), bars);
            let advised = veto.finding("db", "b", false).remedies.into_iter().filter_map(|remedy| match remedy {
                Remedy::Advice(_, command) => command,
                Remedy::Run { command, .. } => Some(command),
            });
            assert_eq!(advised.collect::<Vec<_>>().join(", ").replace("hastmonctl ", ""), commands);
        }
    }
}
