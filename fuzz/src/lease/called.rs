//! The peers that a daemon connects to. They reply in order, either as cooperative secondaries or with arbitrary data.

use super::*;

#[derive(Default)]
pub(super) struct Called {
    /// The peer at the other end of each link.
    nodes: BTreeMap<LinkId, String>,
    unanswered: VecDeque<(LinkId, List)>,
}

impl Called {
    /// Executes the daemon actions that concern outbound links.
    pub(super) fn carry_out(&mut self, action: &Action) {
        match action {
            Action::OpenLink(id, call) => {
                let node = NODES[usize::from(!call.address.text.ends_with('2'))];
                assert!(self.nodes.insert(*id, node.to_string()).is_none(), "{id:?} is open already");
                self.unanswered.push_back((*id, call.hello.clone()));
            }
            Action::SayOnLink(id, message) => {
                assert!(self.nodes.contains_key(id), "{id:?} is not open");
                self.unanswered.push_back((*id, message.clone()));
            }
            Action::CloseLink(id) => self.close(*id),
            _ => {}
        }
    }

    fn close(&mut self, id: LinkId) {
        self.nodes.remove(&id);
        self.unanswered.retain(|(of, _)| *of != id);
    }

    /// Answers the oldest message or fails its link. With empty input, the reply is cooperative.
    pub(super) fn answer(&mut self, input: &mut Input<'_>) -> Option<DaemonInput> {
        let (id, message) = self.unanswered.pop_front()?;
        let (node, how) = (self.nodes[&id].clone(), input.byte() % 8);
        if how == 7 {
            self.close(id);
            let loss = [Loss::Refused, Loss::Unwelcome, Loss::Failed][input.below(3)];
            return Some(DaemonInput::LinkLost(id, loss("no".to_string())));
        }
        if let Some(first) = bundle::first_session(&message) {
            let plain = if how == 6 { input.peer_list() } else { answer(&node, &message, input)? };
            return Some(DaemonInput::LinkUp(
                id,
                if how == 5 { plain } else { bundle::with_first_session(plain, first) },
            ));
        }
        if Said::decode(&message, "a").is_ok() {
            return Some(
                answer(&node, &message, input).map_or(DaemonInput::Timer, |list| DaemonInput::LinkSaid(id, list)),
            );
        }
        let Bundle { round, mut again, items, .. } = Bundle::decode(&message).expect("what we say can be read");
        again.retain(|_| input.flag());
        let item = |(number, item)| {
            let (Item::Open(said) | Item::Say(said)) = item else { return None };
            let answer = answer(&node, &List::decode(&said).expect("a list"), input)?;
            Some((number, if how == 4 { Item::Close } else { Item::Say(answer.encode()) }))
        };
        let items = items.into_iter().filter_map(item).collect();
        let round = if how == 5 { number(input) } else { round };
        Some(DaemonInput::LinkSaid(
            id,
            if how == 6 {
                input.peer_list()
            } else {
                Bundle { round, voted: again.iter().copied().filter(|_| round % 2 == 0).collect(), again, items }
                    .encode()
            },
        ))
    }
}

/// The reply to a message of one session.
fn answer(node: &str, message: &List, input: &mut Input<'_>) -> Option<List> {
    if let Ok(Hello { version, voters, .. }) = Hello::decode(message) {
        return Some(Welcome { protocol: 1, version, node: node.to_string(), voters }.encode());
    }
    let Said::Beat { seq, ask, .. } = Said::decode(message, "a").expect("what we say can be read") else { return None };
    if input.flag() {
        return Some(heard(input, seq, ask.map_or(0, |ask| ask.round)).encode());
    }
    let verdict = ask.map(|ask| Verdict { round: ask.round, highest: ask.epoch, refused: None, kept: ask.kept });
    let (role, state, blank) = (Role::Secondary, State::Stopped, heard(&mut Input::new(&[]), 0, 0));
    Some(Heard { seq, role, state, priority: 100, verdict, no_fetch: None, ..blank }.encode())
}
