//! Loses the command, a node or a reply at each request of an `apply`.

use super::*;
use crate::rollout::lock::ApplyLock;

const NODES: [&str; 3] = ["a", "b", "w"];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Loss {
    Command,
    Reply,
    Node(&'static str),
}

#[derive(Default)]
struct Node {
    lock: ApplyLock,
    has_files: bool,
    has_reloaded: bool,
}

#[derive(Default)]
struct Cluster {
    nodes: BTreeMap<String, Node>,
    is_stopped: bool,
}

impl Cluster {
    fn answer(&mut self, node: String, ask: &Ask) -> Result<Answer, Failure> {
        let node = self.nodes.entry(node).or_default();
        if let Ask::Step(step) = ask {
            node.lock.admit(Instant::default(), *step, "b", 0).map_err(Failure::Refused)?;
        }
        match ask {
            Ask::Stop(_) => self.is_stopped = true,
            Ask::Step(Step::Write) => node.has_files = true,
            Ask::Step(Step::Undo) => node.has_files = node.has_reloaded,
            Ask::Reload => {
                assert!(self.is_stopped && node.has_files);
                node.has_reloaded = true;
                return Ok(Answer::Reloaded(String::new()));
            }
            _ => {}
        }
        Ok(Answer::Done)
    }

    /// Returns `None` if the command is lost.
    fn apply(&mut self, at: usize, loss: Loss) -> Option<Result<(), Failure>> {
        let plan = Plan { stops: [("old", "a")].into(), order: NODES.into() };
        let mut apply = Apply::new("b", &plan, &NODES.map(|node| (node, Report::default())).into(), false);
        let (mut replies, mut numbers) = (Vec::new(), 0..);
        loop {
            let asks = match apply.step(Instant::default(), core::mem::take(&mut replies), &mut String::new()) {
                Next::Round(_, asks) => asks,
                Next::End(outcome) => return Some(outcome),
            };
            for ((node, ask), number) in asks.into_iter().zip(&mut numbers) {
                replies.push(match loss {
                    Loss::Command if number == at => return None,
                    Loss::Reply if number == at => self.answer(node, &ask).and(Err(Failure::Lost("silent".into()))),
                    Loss::Node(down) if number >= at && node == down => Err(Failure::Unsent("down".into())),
                    _ => self.answer(node, &ask),
                });
            }
        }
    }

    fn reloaded(&self) -> Vec<&str> {
        self.nodes.iter().filter(|(_, node)| node.has_reloaded).map(|(name, _)| name.as_str()).collect()
    }

    fn check_text(&self, text: &str) {
        let is_only = text.contains(&format!("only on {}.", self.reloaded().join(", ")));
        let is_true = |last: &&str| is_only || text.contains(&format!("may be in effect on {last}."));
        assert!(self.reloaded().last().is_none_or(is_true), "{text}");
        assert!(!self.is_stopped || text.contains("hastmonctl start old"), "{text}");
        for (name, node) in self.nodes.iter().filter(|(name, _)| *name != "b") {
            assert!(node.has_files == node.has_reloaded || text.contains(&format!("{name} may have")), "{text}");
        }
    }
}

#[test]
fn interrupted_apply_reports_the_true_state_and_can_be_repeated() {
    let requests = 16;
    for loss in [Loss::Command, Loss::Reply].into_iter().chain(NODES.map(Loss::Node)) {
        for at in 0..requests {
            let mut cluster = Cluster::default();
            match cluster.apply(at, loss) {
                Some(Ok(())) => assert_eq!(cluster.reloaded(), NODES),
                Some(Err(failure)) => cluster.check_text(&failure.to_string()),
                None => {}
            }
            assert_eq!(cluster.apply(requests, Loss::Command), Some(Ok(())), "{loss:?} at {at}");
            assert!(cluster.nodes.values().all(|node| node.has_reloaded && !node.lock.is_held(Instant::default())));
        }
    }
}
