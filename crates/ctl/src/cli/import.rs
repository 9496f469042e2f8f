//! The arguments and the help of `hastmonctl import`.

use std::path::PathBuf;

use clap::Args;

use super::values::HostSpec;

pub(super) const USAGE: &str = "\
hastmonctl import keepalived [--host NAME=ADDR] [--witness NAME=ADDR]
               [-o FILE] FILE...";

pub(super) const HELP: &str = "\
Prints one configuration for all hosts, with a new secret. Settings without an
equivalent become comments that say what to do. Nothing in the files is run.

  hastmonctl import keepalived a.conf b.conf --host a=192.0.2.1 \\
      --host b=192.0.2.2 --witness w=192.0.2.3 -o /etc/hastmon/hastmon.conf

Exit code 78 if the result has errors that you must correct.";

/// The arguments of `hastmonctl import`.
#[derive(Args, Debug, PartialEq, Eq)]
pub struct ImportArgs {
    /// The program to convert from: keepalived
    #[arg(value_parser = ["keepalived"], hide_possible_values = true)]
    pub format: String,
    /// The keepalived.conf of each host
    #[arg(required = true, value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// A host, in the order of the files
    #[arg(long = "host", value_name = "NAME=ADDR")]
    pub hosts: Vec<HostSpec>,
    /// Host that votes and runs nothing
    #[arg(long = "witness", value_name = "NAME=ADDR")]
    pub witnesses: Vec<HostSpec>,
    /// Write to this new file
    #[arg(short, long, value_name = "FILE")]
    pub output: Option<PathBuf>,
}
