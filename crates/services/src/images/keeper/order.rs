//! An operator's request. An upgrade takes effect only when the other data nodes have its images, so that the new version
//! can fail over from its first moment.

use std::collections::BTreeMap;

use super::super::decide::{Choice, Upgrade};
use super::super::goal::{Answer, Request, RequestKind};
use super::super::image::Image;
use super::{Keeper, Service};

pub(super) struct Order {
    request: Request,
    /// The new images, by service.
    images: BTreeMap<String, Image>,
    /// The next start uses them.
    is_in_effect: bool,
    /// The answer, once it is final.
    answer: Option<Answer>,
}

impl Keeper<'_> {
    pub(super) fn ordered(&self) -> impl Iterator<Item = &Image> {
        self.order.iter().flat_map(|order| order.images.values())
    }

    pub(super) fn ordered_for(&self, service: &str) -> Option<&Image> {
        self.order.as_ref()?.images.get(service)
    }

    /// Whether the request has changed, or has no final answer.
    pub(super) fn has_open_request(&self) -> bool {
        self.order.as_ref().map(|order| &order.request) != self.goal.request.as_ref()
            || self.order.as_ref().is_some_and(|order| order.answer.is_none())
    }

    /// Takes up a new request, and lets an order that is in effect replace the choices. `fault` is that of a survey.
    pub(super) fn apply_order(&mut self, services: &mut [Service], fault: Option<&String>) {
        if self.order.as_ref().map(|order| &order.request) != self.goal.request.as_ref() {
            self.order = self.goal.request.clone().map(|request| self.new_order(request, services, fault));
            self.report.answer = self.order.as_ref().map(|order| {
                (order.request.id, order.answer.clone().unwrap_or_else(|| Answer::Copying("saving the images".into())))
            });
        }
        let Some(order) = self.order.as_mut().filter(|order| order.is_in_effect) else { return };
        for service in services {
            if let Some(image) = order.images.get(&service.seen.service) {
                service.choice = Choice::Image(image.clone());
            }
        }
        order.answer.get_or_insert_with(|| Answer::Done(order.images.keys().cloned().collect()));
    }

    fn new_order(&self, request: Request, services: &[Service], fault: Option<&String>) -> Order {
        let mut order = Order { request: request.clone(), images: BTreeMap::new(), is_in_effect: false, answer: None };
        if request.kind == RequestKind::Refresh {
            return order;
        }
        let (node, is_confirmed) = (&self.goal.node, request.kind == RequestKind::ConfirmedUpgrade);
        for Service { seen, .. } in services.iter().filter(|it| request.parts.contains(&it.part)) {
            let service = &seen.service;
            match seen.upgrade(&self.memory, self.goal.has_last_started()) {
                Upgrade::None => {}
                Upgrade::Back(_) if !is_confirmed => {
                    order.answer.get_or_insert(Answer::Risky(format!(
                        "{node} would start the version of {service} from before the last upgrade, which may have migrated the data"
                    )));
                }
                Upgrade::To(image) | Upgrade::Back(image) => _ = order.images.insert(service.clone(), image),
                Upgrade::Lacking => {
                    let name = seen.name.as_deref().unwrap_or_default();
                    order.answer =
                        Some(Answer::Refused(format!("{service} needs the image {name}: pull or build it on {node}")));
                }
            }
        }
        if let Some(fault) = fault
            && !is_confirmed
        {
            order.answer.get_or_insert(Answer::Risky(format!("the start on {node} may fail: {fault}")));
        }
        if order.answer.is_some() {
            order.images.clear();
        }
        order
    }

    /// Updates the answer. Returns whether an order has just taken effect, which needs another look.
    pub(super) fn answer(&mut self) -> bool {
        let Some(order) = &mut self.order else { return false };
        let not_saved = self.failures.first().cloned();
        let is_upgrade = !order.images.is_empty();
        let answer = match (self.peers.unfinished(), not_saved.or_else(|| self.peers.failure())) {
            _ if order.answer.is_some() => order.answer.clone(),
            (Some(progress), _) if is_upgrade || order.request.kind == RequestKind::Refresh => {
                Some(Answer::Copying(progress))
            }
            (_, Some(why)) if is_upgrade && order.request.kind == RequestKind::Upgrade => {
                order.answer = Some(Answer::Risky(format!("the new version could not fail over, because {why}")));
                order.answer.clone()
            }
            _ => None,
        };
        let Some(answer) = answer else {
            order.is_in_effect = true;
            return true;
        };
        self.report.answer = Some((order.request.id, answer));
        false
    }
}
