//! The usage and help texts of both programs, at most 80 columns wide. Shell completion and the manual pages use the
//! same wording.

pub(super) const DAEMON_USAGE: &str = "\
hastmon [-dFhV] [-c config] [-n node] [-P pidfile] [-s statedir]
               [--legacy-peers]";

pub(super) const DAEMON_ABOUT: &str = "\
hastmon runs each resource of its configuration on one node of the cluster, and
starts it on another node when that one fails.";

pub(super) const DAEMON_HELP: &str = "\
Start: hastmon reads the configuration, opens its sockets and goes to the
background. Until then errors come to the terminal; from then on they are in the
system's log (facility daemon).

Files:
  /etc/hastmon/hastmon.conf    configuration, the same file on every node, or
  /usr/local/etc/hastmon.conf  this one, which counts where there are both
  /var/run/hastmon.pid         process id of the daemon
  /var/run/hastmonctl          socket that hastmonctl talks to
  /var/lib/hastmon             votes that it has given, so that a restart does
    (/var/db on FreeBSD)         not give them twice; pauses; the history

Signals:
  HUP        read the configuration again; a faulty file changes nothing
  TERM, INT  stop the resources that run on this node, then exit; what is
             paused, with votes kept by a majority, runs on

What to type:
  hastmonctl status              what this node does, and what it knows
  hastmonctl dump                check the configuration and show its meaning
  hastmonctl switchover web      move the resource web from here elsewhere
  hastmon -F -d                  run in this terminal and tell what happens
  ps ax | grep '[h]astmon: '     the workers: one process for each resource

Exit codes:
  0 done             64 wrong usage          66 a file cannot be read
  69 unavailable     70 fault of hastmon     71 the system refused
  73 no pidfile      75 another one runs     78 faulty configuration

The manual: man hastmon, or: hastmonctl man hastmon";

pub(super) const CTL_USAGE: &str = "\
hastmonctl role [-d] [-c config] [-n node] ROLE all|name...
       hastmonctl role --force [--yes] [-d] [-c conf] [-n node] primary name...
       hastmonctl switchover [-d] [-c config] [-n node] RESOURCE [NODE]
       hastmonctl drill [-dy] [-c config] [-n N] [--json] RESOURCE [NODE]
       hastmonctl pause [--for DURATION] [-d] [-c config] [-n node] all|name...
       hastmonctl resume [-d] [-c config] [-n node] all|name...
       hastmonctl status [--json] [-d] [-c config] [-n node] [all|name...]
       hastmonctl watch [-d] [-c config] [-n node] [-s statedir] [all|name...]
       hastmonctl history [-d] [-c config] [-s statedir] [-n N] [--since T]
               [--resource R] [--json] [-f]
       hastmonctl explain [-d] [-c config] [-n node] RESOURCE
       hastmonctl check [--run] [--json] [-d] [-c config] [-n node]
       hastmonctl test-exec [--yes] [-d] [-c config] [-n node] RESOURCE
       hastmonctl reload [-d] [-c config] [-n node]
       hastmonctl dump [--short [-o FILE]] [-d] [-c config] [-n node]
       hastmonctl setup [-c config] [--address ADDR/PREFIX] [--unit NAME]
               [--process COMMAND] [--exec PATH] [--witness NAME=ADDR]
               [--fence PATH] [NAME=ADDR...]
       hastmonctl upgrade [--no-pause] [-d] [-c config] [-n node]
       hastmonctl leave [-d] [-c config] [-n node]
       hastmonctl man [PAGE]
       hastmonctl help [COMMAND]
       hastmonctl completion bash|zsh|fish";

pub(super) const ROLE_USAGE: &str = "\
hastmonctl role [-d] [-c config] [-n node] ROLE all|name...
       hastmonctl role --force [--yes] [-d] [-c conf] [-n node] primary name...
where ROLE is init, primary, secondary or watchdog";

pub(super) const SWITCHOVER_USAGE: &str = "hastmonctl switchover [-d] [-c config] [-n node] RESOURCE [NODE]";

pub(super) const SWITCHOVER_HELP: &str = "\
Call it on the node that runs the resource. It stops it here, hands the votes to
NODE (default: the best of the nodes that are ready), starts it there, and tells
how long each step took. If no node is ready nothing is stopped. If the start
there fails the resource is started here again. It waits for all of that; when
it is interrupted the switchover goes on nevertheless.

Or call it on a secondary with its own name as NODE: it has the primary hand the
resource over to it, whatever their priorities.

Exit code 1 when the resource has not moved: the text says why.";

pub(super) const DRILL_USAGE: &str = "hastmonctl drill [-dy] [-c config] [-n N] [--json] RESOURCE [NODE]";

pub(super) const DRILL_HELP: &str = "\
Call it on the node that runs the resource: it goes to NODE by switchover, and
back, N times, and you see how long each step took. The service is interrupted
2 x N times, so it asks first. It ends at the first switchover that fails, and
says where the resource runs then. Interrupted (Ctrl-C, TERM, HUP), it waits for
the switchover that runs, and brings the resource back.
--node names the node here, as -n is the number of rounds.

Exit code 1 when not all rounds were made, 64 when there is nobody to ask.";

pub(super) const PAUSE_USAGE: &str = "hastmonctl pause [--for DURATION] [-d] [-c config] [-n node] all|name...";

pub(super) const PAUSE_HELP: &str = "\
While a resource is paused, no node of the cluster starts it, stops it or takes
it over. Everything else goes on. It does not matter on which node it is called,
and it survives restarts of hastmon: a daemon that is stopped or upgraded leaves
the resource running.

It waits for a moment and tells how many nodes keep their votes for the primary.
With a majority of them its daemon may be stopped; without one it would stop the
resource, because another node could start it. Exit code 1 then.

DURATION is a number with ms, s, m, h or d, such as 30m; a year at most.";

pub(super) const RESUME_USAGE: &str = "hastmonctl resume [-d] [-c config] [-n node] all|name...";

pub(super) const RESUME_HELP: &str = "\
Ends a pause on all nodes. A node that cannot be reached hears of it when it is
back; until then nobody takes over what its daemon has left running. If it will
never be back: hastmonctl role --force primary, on another node.";

pub(super) const STATUS_USAGE: &str = "\
hastmonctl status [--json | --probe | -w] [-d] [-c config] [-n node]
                  [all|name...]";

pub(super) const WATCH_USAGE: &str = "\
hastmonctl watch [-d] [-c config] [-n node] [-s statedir] [all|name...]";

pub(super) const WATCH_HELP: &str = "\
All resources, the nodes of the selected one, and the last events of the
history, as they change. Keys: j/k or arrows select, s switches over, p pauses,
u resumes, ? helps, q quits. Before anything is changed there is a question.
It goes on when the daemon is restarted. Without a terminal: exit code 64.";

pub(super) const EXPLAIN_USAGE: &str = "hastmonctl explain [-d] [-c config] [-n node] RESOURCE";

pub(super) const EXPLAIN_HELP: &str = "\
As this node sees it. Where it and another node say different things, the one
that runs the resource is right.

Exit code 1 when there is no resource of that name.";

pub(super) const CHECK_USAGE: &str = "hastmonctl check [--run] [--json] [-d] [-c config] [-n node]";

pub(super) const CHECK_HELP: &str = "\
It needs no daemon. If one answers, it also says which nodes run another file.
Warnings are told apart from errors, and do not change the exit code.

Exit code 78 when there is an error, else 0.";

pub(super) const TEST_EXEC_USAGE: &str = "hastmonctl test-exec [--yes] [-d] [-c config] [-n node] RESOURCE";

pub(super) const TEST_EXEC_HELP: &str = "\
It starts the resource on this node twice, stops it twice, asks for its status
after each, and calls the script with an event that does not exist; each within
the time limits of the configuration. At the end it is stopped. The resource
must have the role init here, and run nowhere: the other nodes are asked. While
one of them does not answer, while its vote is promised, or the resource paused,
it wants --yes: you answer for it.

Exit code 1 when the script breaks the contract, or the test was refused.";

pub(super) const UPGRADE_USAGE: &str = "hastmonctl upgrade [--no-pause] [-d] [-c config] [-n node]";

pub(super) const UPGRADE_HELP: &str = "\
A package does this by itself. What runs is not interrupted: it checks the
configuration with the new version, and has the service manager restart the
daemon. Around the restart of an older one that would stop what runs, it pauses
all resources; then call it on one node after the other. A daemon that was
started by hand is started again with the same options, unless it is that old.

If a check fails, or too few votes would be kept, nothing is done. Should it be
killed, the pause ends by itself after ten minutes.

Exit code 1 or more when the new version is not in force: the text says why.";

pub(super) const LEAVE_USAGE: &str = "hastmonctl leave [-d] [-c config] [-n node]";

pub(super) const LEAVE_HELP: &str = "\
Ends the daemon as for a restart: nothing is stopped, and no other node takes
over. What runs is stopped unless hastmon is started again within the length of
its lease; what is paused goes on without end. A daemon that starts within 90 s
keeps the roles. \"systemctl restart hastmon\" does this by itself.

  hastmonctl leave && hastmon";

pub(super) const MAN_USAGE: &str = "hastmonctl man [PAGE]";

pub(super) const MAN_HELP: &str = "\
The pages: hastmon (roles, takeover, signals), hastmonctl (its commands and what
they show) and hastmon.conf (all settings, and the script). They are those of
this version, and need nothing that is installed.";

pub(super) const COMPLETION_USAGE: &str = "hastmonctl completion bash|zsh|fish";

pub(super) const COMPLETION_HELP: &str = "\
bash: hastmonctl completion bash > /etc/bash_completion.d/hastmonctl
zsh:  hastmonctl completion zsh > a directory of $fpath, as _hastmonctl
fish: hastmonctl completion fish > ~/.config/fish/completions/hastmonctl.fish";

pub(super) const RELOAD_USAGE: &str = "hastmonctl reload [-d] [-c config] [-n node]";

pub(super) const RELOAD_HELP: &str = "\
The daemon checks the file as a whole first. A faulty one changes nothing; the
exit code is 78 then, with every error shown. What the file does not change goes
on untouched. Where the new file moves the control socket, name the old one with
--control, or send the daemon a HUP signal.";

pub(super) const HISTORY_USAGE: &str = "\
hastmonctl history [-d] [-c config] [-s statedir] [-n N] [--since T]
               [--resource R] [--level L] [--json] [-f]";

pub(super) const HISTORY_HELP: &str = "\
What has happened, from the files that the daemon writes in its state directory:
roles, votes, leases, calls of the script with their last lines of output,
connections, complaints, refusals, and what operators have asked for. The daemon
is not asked and need not run.

T is how long ago (30m, 2h, 3d) or a time of this host (01:30, 2026-11-23,
\"2026-11-23 01:30\"), or one with its zone (2026-11-23T00:30:00Z).
--node names the node here, as -n is the number of events.

  hastmonctl history --since 2h --resource web --level info
  hastmonctl history -f
  hastmonctl history --json | jq -r 'select(.kind == \"role_changed\").text'";

pub(super) const DUMP_USAGE: &str = "\
hastmonctl dump [--short [-o FILE]] [-d] [-c config] [-n node]";

pub(super) const SETUP_USAGE: &str = "\
hastmonctl setup [-c config] [--address ADDR/PREFIX] [--unit NAME]
               [--process COMMAND] [--exec PATH] [--resource NAME]
               [--witness NAME=ADDR] [--fence PATH] [NAME=ADDR...]";

pub(super) const SETUP_HELP: &str = "\
It writes the configuration for all of them, with a secret of its own, checks it
and says what to type on each. Without hosts it asks. A file that exists stays
as it is. The order of the hosts is the order of preference.

  hastmonctl setup a=192.0.2.1 b=192.0.2.2 --witness w=192.0.2.3 \\
      --address 192.0.2.10/24 --unit nginx

Exit code 1 when the file exists, 78 when what was named cannot be.";

pub(super) const CTL_ABOUT: &str = "hastmonctl shows and changes what the hastmon daemon of this node does.";

pub(super) const CTL_HELP: &str = "\
What to type:
  hastmonctl setup               write the first configuration
  hastmonctl status              all resources of this node
  hastmonctl status web db       these two
  hastmonctl watch               the same as it changes, with keys
  hastmonctl explain web         why it runs where it runs, or nowhere
  hastmonctl check               what is wrong, and what the settings lead to
  hastmonctl switchover web      move the resource web from here elsewhere
  hastmonctl drill web           there and back, to see how long it takes
  hastmonctl role primary web    run the resource web on this node
  hastmonctl pause all           let nobody start or stop anything for a while
  hastmonctl role init all       switch everything off on this node
  hastmonctl dump                check the configuration and show its meaning
  hastmonctl history -n 50       the last 50 things that happened
  hastmonctl reload              put a changed configuration into force
  hastmonctl upgrade             put a newly installed version into force
  hastmonctl man hastmon.conf    read the manual

It finds the daemon by the configuration (control, else /var/run/hastmonctl), or
by --control PATH, which also works while the configuration is faulty.

Exit codes:
  0 done             1 an error for one of the resources, such as: no such name
  64 wrong usage     66 the configuration cannot be read
  71 the daemon cannot be reached: does it run? (as root: hastmon)
  78 faulty configuration

The manual: man hastmonctl, or: hastmonctl man";

pub(super) const ROLE_HELP: &str = "\
Roles:
  primary    runs the resource
  secondary  makes sure that it does not run here, and takes over when the
             primary fails
  watchdog   watches the others and complains when nobody runs it
  init       off: nothing runs, nothing is checked

To move a resource, call hastmonctl switchover where it runs.

--force: a primary starts its resource when a majority of the nodes has voted
for it, so that no two nodes run it. With --force it does not wait for them.
That is for the day on which a majority is gone for good. Use it only when you
know that the other nodes are off: one that still runs the resource goes on with
it, and what both write may be lost. It asks for your word, or wants --yes too.";

pub(super) const STATUS_HELP: &str = "\
Exit code 1 when there is no resource of a given name.";

pub(super) const DUMP_HELP: &str = "\
The text is a configuration again, with every value that holds on this node;
secrets are hidden. The daemon is not asked: a faulty file is reported with
file, line and column, exit code 78.

--short writes the file anew, in as few lines as mean the same on every node: so
an old one gets the form of today. Its comments are lost, what it includes is in
it, and with -o it has its secrets and mode 0600.";

/// Commands that users of other tools often try, each with a text that names the hastmonctl equivalent. `NAME` is
/// replaced by the arguments, `FIRST` by the first argument.
pub(super) const COMMAND_SUGGESTIONS: [(&[&str], &str); 5] = [
    (
        &["start"],
        "\
To start NAME, type on the node that is to run it:
  hastmonctl role primary NAME
and on those that are to take over when it fails:
  hastmonctl role secondary NAME",
    ),
    (
        &["stop"],
        "\
To stop NAME, type on each node that can run it, and last where it runs:
  hastmonctl role init NAME
To move it to another node instead, where it runs:
  hastmonctl switchover NAME",
    ),
    (
        &["restart"],
        "\
To restart FIRST, type where it runs; it goes to another node and back:
  hastmonctl drill FIRST
To restart its unit yourself, and have no node interfere:
  hastmonctl pause FIRST
  systemctl restart UNIT
  hastmonctl resume FIRST
To restart hastmon itself, which interrupts nothing:
  systemctl restart hastmon",
    ),
    (
        &["move", "migrate", "failover"],
        "\
To move a resource to another node, type where it runs:
  hastmonctl switchover NAME
When that node is dead, another one takes over by itself. If none does:
  hastmonctl explain FIRST",
    ),
    (
        &["log", "logs"],
        "\
What has happened, and what scripts have printed:
  hastmonctl history --resource FIRST
The same as it happens:
  hastmonctl history -f --resource FIRST
Of all resources, and of hastmon itself:
  hastmonctl history",
    ),
];
