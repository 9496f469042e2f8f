//! `hastmonctl detach`: gives a running resource back to its host, or takes it back. This module performs the steps, and
//! `hastmon_cluster::detach` decides them.

mod boot_units;
mod database;
pub(crate) mod notice;
pub(crate) mod standbys;

use std::path::PathBuf;

use hastmon_cluster::detach::{Answer, Ask, Detach, PrimaryWait, has_own_task};
use hastmon_cluster::procedure::{Failure, Next, Procedure as _};
use hastmon_core::config::{Part, Program, Resource};
use hastmon_core::hooks::failures::public_name;
use hastmon_core::wire::detail::StatusDetail;
use hastmon_core::wire::operation::Operation;
use hastmon_core::wire::reply::RoleReply;
use hastmon_core::wire::request::Request;
use hastmon_host::config_file::{ConfigSource, LoadError};
use hastmon_host::helper::parts::named;
use hastmon_host::os::{clock, sysexits};
use hastmon_part::detached::DetachMark;
use hastmon_part::marker::Marker;
use hastmon_part::sequence::Named;
use hastmon_part::{Part as _, adoption};

use crate::cli::CtlArgs;
use crate::client::ControlError::{self, Refused};
use crate::client::{confirm, control_in_use, done, operator, print, query, status};
use crate::replies::no_resource;
use crate::{forward, operate, procedure, verdict};

/// A resource on this node.
struct Subject<'a> {
    args: &'a CtlArgs,
    control: PathBuf,
    node: String,
    settings: Resource,
    parts: Vec<Part>,
    mark: DetachMark,
}

pub(crate) fn detach(args: &CtlArgs, name: &str, yes: bool) -> Result<u8, ControlError> {
    let subject = Subject::open(args, name)?;
    subject.run(Detach::begin(&subject.settings, &subject.node, !yes))
}

/// `name` may also be the data directory of a database, or a resource that is no longer configured.
pub(crate) fn undo(args: &CtlArgs, name: &str, off: &[String]) -> Result<u8, ControlError> {
    let source = ConfigSource::new(&args.common)?;
    let is_configured = match source.read() {
        Ok((config, _)) => config.resource(name).is_some(),
        Err(LoadError::Missing { .. }) => false,
        Err(error) => return Err(error.into()),
    };
    if !is_configured || is_unknown_to_daemon(args, name)? {
        return forget(name, source.node());
    }
    let subject = Subject::open(args, name)?;
    subject.run(Detach::undo(&subject.settings, &subject.node, off))
}

/// Whether the resource is in the file, but has not been applied.
fn is_unknown_to_daemon(args: &CtlArgs, name: &str) -> Result<bool, ControlError> {
    let entries = status(&control_in_use(args)?, &[name.to_owned()]).map_err(Refused)?;
    Ok(entries.iter().all(|entry| entry.outcome.is_err()))
}

/// Removes the marks of a service that is in no cluster any more, so that `apply` or `setup` can take it over.
fn forget(name: &str, node: &str) -> Result<u8, ControlError> {
    let marks = [node, node.split('.').next().unwrap_or(node)].map(|node| DetachMark::new(name, node));
    if let Some(mark) = marks.iter().find(|mark| mark.is_set()) {
        boot_units::remove(name).and_then(|()| mark.clear()).map_err(Refused)?;
    } else if database::is_detached_directory(name) {
        database::take_back_directory(name).map_err(Refused)?;
    } else {
        return Err(Refused(format!("nothing named {name} is detached on this host")));
    }
    done(&format!("{name} may no longer start at boot. Now add it to a cluster, with hastmonctl apply or setup.\n"))
}

impl<'a> Subject<'a> {
    fn open(args: &'a CtlArgs, name: &str) -> Result<Self, ControlError> {
        let config = ConfigSource::new(&args.common)?.read()?.0;
        let unknown = || Refused(no_resource(name, config.resources.iter().map(|known| known.name.as_str())));
        let (settings, node) = (config.resource(name).ok_or_else(unknown)?.clone(), config.own_name().to_owned());
        let parts = match &settings.exec {
            Program::Script(path) => vec![Part::Exec(path.clone())],
            Program::Parts(parts) => parts.clone(),
        };
        Ok(Self { args, control: control_in_use(args)?, mark: DetachMark::new(name, &node), node, settings, parts })
    }

    fn names(&self) -> &[String] {
        std::slice::from_ref(&self.settings.name)
    }

    fn detail(&self) -> Result<StatusDetail, ControlError> {
        let unknown = || Refused(format!("hastmon does not report on {}: see hastmonctl status", self.settings.name));
        forward::detail_of(&self.control, &self.settings.name).ok_or_else(unknown)
    }

    /// Runs the command to its end. Unlike `procedure::run`, this reports no wait of its own: one step is a question to
    /// the operator, and the long steps report their waits themselves.
    fn run(&self, mut steps: Detach) -> Result<u8, ControlError> {
        let (mut replies, mut shown, mut last_error) = (Vec::new(), String::new(), None);
        loop {
            let asks = match steps.step(clock::now(), replies, &mut shown) {
                Next::Round(_, asks) => asks,
                Next::End(Ok(())) if steps.is_declined() => return Ok(sysexits::USAGE),
                Next::End(Ok(())) => return done(&shown),
                Next::End(Err(Failure::Refused(why))) => return Err(Refused(why)),
                // This is the error of the last request, which has an exit code of its own.
                Next::End(Err(failure)) => return Err(last_error.unwrap_or_else(|| Refused(failure.to_string()))),
            };
            replies = Vec::new();
            for ask in asks {
                match self.perform(ask) {
                    Ok(answer) => replies.push(Ok(answer)),
                    Err(error) => {
                        replies.push(Err(procedure::classify(&error)));
                        last_error = Some(error);
                    }
                }
            }
        }
    }

    fn perform(&self, ask: Ask) -> Result<Answer, ControlError> {
        let name = &self.settings.name;
        match ask {
            Ask::Look => return Ok(Answer::Status(Box::new(self.detail()?))),
            Ask::ListPrograms => return Ok(Answer::Programs(self.programs()?)),
            Ask::Confirm(warning) => {
                return Ok(Answer::Consent(confirm(&warning, "you are sure", &format!("detach {name}"))?));
            }
            Ask::ReadMark => return Ok(Answer::Mark(self.mark.is_set().then(|| self.mark.drained()))),
            Ask::Operate(operation) => self.operate_as(operator(), operation)?,
            Ask::OperateAs(author, operation) => self.operate_as(author.into(), operation)?,
            Ask::Force => self.force()?,
            Ask::SetMark(drained) => {
                Marker::new(name, &self.node).start().map_err(Refused)?;
                self.mark.set(&drained).map_err(Refused)?;
            }
            Ask::BeginReturn => self.mark.begin_return().map_err(Refused)?,
            Ask::ClearMark => self.mark.clear().map_err(Refused)?,
            Ask::RunTask(command) => database::run_task(self.args, name, command)?,
            Ask::GiveBackParts => self.give_back_parts()?,
            Ask::AdoptParts => self.adopt_parts()?,
            Ask::AwaitPrimary(wait) => self.await_primary(wait).map_err(Refused)?,
        }
        Ok(Answer::Done)
    }

    fn programs(&self) -> Result<Vec<String>, ControlError> {
        let mut programs = Vec::new();
        for entry in status(&self.control, self.names()).map_err(Refused)? {
            if let Ok(report) = entry.outcome {
                programs.push(report.exec);
            }
        }
        Ok(programs)
    }

    fn operate_as(&self, by: String, operation: Operation) -> Result<(), ControlError> {
        for entry in operate::request_as(by, &self.control, None, self.names(), operation)?.entries {
            entry.map_err(Refused)?;
        }
        Ok(())
    }

    fn force(&self) -> Result<(), ControlError> {
        query(&self.control, &Request::force_primary(&self.settings.name), RoleReply::decode)?;
        Ok(())
    }

    /// The parts that have no task of their own.
    fn runnable(&self) -> Result<Vec<(&Part, Named)>, ControlError> {
        let named = named(&self.parts, &self.node, self.names()).map_err(Refused)?;
        Ok(self.parts.iter().zip(named).filter(|(part, _)| !has_own_task(part)).collect())
    }

    fn give_back_parts(&self) -> Result<(), ControlError> {
        let parts = self.runnable()?;
        let covered = boot_units::install(&self.settings.name, &parts).map_err(Refused)?;
        for (part, named) in parts {
            if let Some((_, unit)) = covered.iter().find(|(covered, _)| *covered == part) {
                print(&format!("{}: {unit} starts it at boot\n", public_name(part)))?;
                // Only a copy depends on hastmon while it runs.
                if !part.is_replicated() {
                    continue;
                }
            }
            for note in adoption::give_back(&*named.part).map_err(|why| Refused(format!("{part}: {why}")))? {
                print(&format!("{}: {note}\n", public_name(part)))?;
            }
        }
        Ok(())
    }

    fn adopt_parts(&self) -> Result<(), ControlError> {
        for (_, named) in self.runnable()? {
            named.tell(adoption::adopt(&*named.part)).map_err(Refused)?;
        }
        boot_units::remove(&self.settings.name).map_err(Refused)
    }

    fn await_primary(&self, mut wait: PrimaryWait) -> Result<(), String> {
        verdict::wait(&self.settings.name, wait.limit(), || {
            let detail = self.detail().unwrap_or_default();
            if wait.wants_force(&detail) && self.force().is_ok() {
                wait.on_forced();
            }
            wait.verdict(&detail)
        })
    }
}
