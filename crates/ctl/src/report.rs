//! `hastmonctl report`: collects what a bug report needs. It sends only the requests of `cluster`, `status`, `explain`
//! and `history`, so it shows no node or user anything new. Whatever cannot be read is named, and the rest is printed.

mod secrets;

use std::io::{self, IsTerminal as _};
use std::path::Path;
use std::time::Duration;

use hastmon_cluster::call::{self, checked, json_of, with_json};
use hastmon_core::config::{Config, ConfigFiles};
use hastmon_core::wire::nv::List;
use hastmon_core::wire::reply::{Entry, ExplainReply, Reply, ResourceStatus, StatusReply};
use hastmon_core::wire::request::{ALL_RESOURCES, Request, Via};
use hastmon_host::cluster::history::{Excerpt, HistoryQuery};
use hastmon_host::cluster::peer::Peer;
use hastmon_host::config_file::{ConfigSource, LoadError};
use hastmon_host::history::reader::EventFilter;
use hastmon_host::history::show::{ShowOptions, format_lines, show};
use hastmon_host::os::log::clean;
use hastmon_host::script::printable;

use crate::cli::CtlArgs;
use crate::client::{self, ControlError, control_in_use, done};
use crate::replies::status_text;
use crate::waiting::Wait;
use crate::{cluster, explain, shorten};

/// The time for a node to accept a connection, and to reply. Reading its history may take it 5 s.
const TIMEOUT: Duration = Duration::from_secs(6);
/// The newest events of each node. They cover many failovers, and fit into one reply.
const EVENTS: u64 = 2000;
/// The most resources that each node explains, because each takes a request. The status has all of them.
const MAX_EXPLAINED: usize = 20;

const REVIEW: &str =
    "Secrets are masked. Names, addresses, paths and the output of scripts are not: read this before you send it.";
const UNKNOWN_SECRETS: &str = "The configuration cannot be loaded, so only text that looks like a password is masked";

/// A text, or why it is missing.
type Section = Result<String, String>;

/// The way to the daemon of a node.
enum Way<'a> {
    /// The control socket, and the other node to which the local daemon passes the request.
    Daemon(&'a Path, Option<&'a str>),
    /// The network, while the local daemon does not answer.
    Direct(&'a Peer),
}

impl Way<'_> {
    fn call(&self, message: &List) -> Result<List, String> {
        let reply = match self {
            Self::Daemon(control, node) => client::call(control, *node, message, TIMEOUT),
            Self::Direct(peer) => client::call_directly(peer, message, TIMEOUT),
        };
        reply.and_then(checked).map_err(|error| error.to_string())
    }

    fn statuses(&self) -> Result<Vec<Entry<ResourceStatus>>, String> {
        let request = Request::Status { resources: vec![ALL_RESOURCES.to_owned()] };
        match StatusReply::decode(&self.call(&request.encode(Via::ControlSocket))?) {
            Ok(Reply::Entries(entries)) => Ok(entries),
            Ok(Reply::Failed(error)) => Err(format!("Received error {error} from hastmon.")),
            Err(error) => Err(error.to_string()),
        }
    }

    fn version(&self) -> Section {
        let facts: serde_json::Value =
            json_of(&self.call(&call::op(call::REPORT))?).map_err(|error| error.to_string())?;
        Ok(format!("hastmon {}\n", facts.get("version").and_then(|version| version.as_str()).unwrap_or("unknown")))
    }

    /// The sentences are not wrapped, because a line break could hide a secret from the masking.
    fn explanation(&self, resource: &str) -> Section {
        let reply =
            self.call(&Request::Explain { resource: resource.to_owned(), is_brief: false }.encode(Via::ControlSocket))?;
        let sentences = ExplainReply::decode(&reply).map_err(|error| error.to_string())?.0?;
        Ok(sentences.iter().map(|(heading, text)| clean(&format!("{heading}: {text}")) + "\n").collect())
    }

    fn history(&self) -> Section {
        let query = HistoryQuery { last: Some(EVENTS), ..HistoryQuery::default() };
        let reply = self.call(&with_json(call::op(call::HISTORY), &query))?;
        let found: Excerpt = json_of(&reply).map_err(|error| error.to_string())?;
        let lines: Vec<String> = found.lines.into_iter().map(|(_, line)| line).collect();
        format_lines(&lines, false).map_err(|error| error.to_string())
    }
}

/// The text of the report, before it is masked.
struct Report(String);

impl Report {
    fn add(&mut self, title: &str, section: Section) {
        let text = section.unwrap_or_else(|why| {
            log::warn!("The report lacks the {title}; it says why.");
            format!("Not available: {why}")
        });
        self.0 += &format!("\n=== {title} ===\n{}\n", text.trim_end());
    }

    /// Adds all that a node's daemon knows. Returns whether it has answered.
    fn add_node(&mut self, node: &str, way: &Way<'_>) -> bool {
        let _wait = Wait::new(format!("{node} has not sent its part of the report yet"));
        let entries = match way.statuses() {
            Ok(entries) => entries,
            Err(why) => {
                self.add(&format!("status of {node}"), Err(why));
                return false;
            }
        };
        self.add(&format!("version of {node}"), way.version());
        self.add(&format!("status of {node}"), Ok(entries.iter().map(status_text).collect()));
        for resource in explain::worst_first(&entries).iter().take(MAX_EXPLAINED) {
            self.add(&format!("explanation of {resource} on {node}"), way.explanation(resource));
        }
        self.add(&format!("history of {node}"), way.history());
        true
    }
}

/// Runs the command. `statedir` has this node's history, in case its daemon does not answer.
pub(crate) fn report(args: &CtlArgs, statedir: Option<&Path>) -> Result<u8, ControlError> {
    let source = ConfigSource::new(&args.common)?;
    let loaded = source.files().and_then(|files| Ok((source.parse(&files)?, files)));
    let config = loaded.as_ref().ok().map(|((config, _), _)| config);
    let control = control_in_use(args).map_err(|error| error.to_string());
    let view = control.clone().and_then(|control| cluster::fetch(&control).map_err(|error| error.to_string()));
    let me = match &view {
        Ok(view) => view.node.as_str(),
        Err(_) => config.map_or(source.node(), Config::own_name),
    };

    let mut report = Report(header(me, config.is_some()));
    let lines = view.as_ref().map(|view| cluster::lines(view).into_iter().map(|(_, line)| line + "\n").collect());
    report.add("state of the cluster", lines.map_err(Clone::clone));
    let settings = match &loaded {
        Ok(((config, warnings), files)) => Ok(configuration(config, warnings, files)),
        // A mistake can put a secret anywhere in the file. The errors are written with that in mind.
        Err(LoadError::Invalid { report, .. }) => Err(format!("it has errors\n{report}")),
        Err(error) => Err(error.to_string()),
    };
    report.add(&format!("configuration of {me}"), settings);
    if !control.as_ref().is_ok_and(|control| report.add_node(me, &Way::Daemon(control, None))) {
        report.add(&format!("history of {me}"), history_on_disk(&source, statedir));
    }
    if let (Ok(control), Ok(view)) = (&control, &view) {
        for node in view.nodes.iter().filter(|node| node.name != me) {
            report.add_node(&node.name, &Way::Daemon(control, Some(&node.name)));
        }
    } else if let Some(config) = config {
        for peer in Peer::all(config, &config.resources) {
            report.add_node(&peer.name, &Way::Direct(&peer));
        }
    }

    let text = printable::text(&report.0.replace('\t', "    "));
    let code = done(&secrets::masked(text, &source, config))?;
    if io::stdout().is_terminal() {
        eprintln!("\nTo save this: hastmonctl report > hastmon-report.txt\n{REVIEW}");
    }
    Ok(code)
}

fn header(node: &str, knows_secrets: bool) -> String {
    let system = rustix::system::uname();
    let system = [system.sysname(), system.release(), system.machine()].map(|word| word.to_string_lossy()).join(" ");
    let release = hastmon_sys::files::read_text(Path::new("/etc/os-release")).unwrap_or_default();
    let release = release.lines().find_map(|line| line.strip_prefix("PRETTY_NAME=")).unwrap_or("unknown distribution");
    let mut text = format!(
        "Report of hastmonctl {} on {node}, at {}\n{}, {system}\n{REVIEW}\n",
        env!("CARGO_PKG_VERSION"),
        jiff::ZonedDateTime::now().strftime("%Y-%m-%d %H:%M:%S %:z"),
        release.trim_matches('"')
    );
    if !knows_secrets {
        log::warn!("{UNKNOWN_SECRETS}.");
        text += &format!("{UNKNOWN_SECRETS}.\n");
    }
    text
}

/// The settings of all nodes in this node's files. Comments are left out, because they may hold anything.
fn configuration(config: &Config, warnings: &[String], files: &ConfigFiles) -> String {
    let mut text = match shorten::shorten(files) {
        Ok((short, _)) => short.masked,
        Err(_) => config.dump(),
    };
    text.extend(warnings.iter().map(|warning| format!("# {warning}\n")));
    text
}

fn history_on_disk(source: &ConfigSource, statedir: Option<&Path>) -> Section {
    let path = match statedir {
        Some(path) => path.to_owned(),
        None => source.statedir().map_err(|error| error.to_string())?.into(),
    };
    let (mut text, filter) = (Vec::new(), EventFilter::default());
    match show(&path, ShowOptions { filter, last: Some(EVENTS), json: false, follow: false }, &mut text) {
        Ok(()) => Ok(String::from_utf8_lossy(&text).into_owned()),
        Err(source) => Err(ControlError::History { path, source }.to_string()),
    }
}
