//! Text that is ignored or misread gets a warning, and an error names the habit that caused it.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::{LoadOutcome, NodeName, load};

const NODES: &str = "node a 192.0.2.1\nnode b 192.0.2.2\n";

fn on_a(text: &str) -> (LoadOutcome, String) {
    let outcome = load(text, &NodeName::new("a").unwrap());
    let shown = outcome.diagnostics.iter().map(|found| found.render("f", text) + "\n").collect();
    (outcome, shown)
}

/// A file with lines at the top level and in its resource.
fn file(top: &str, inside: &str) -> String {
    format!("{NODES}{top}\nresource web {{\n{inside}\n}}\n")
}

#[test]
fn ignored_and_misread_text_is_accepted_with_one_warning() {
    for (top, inside, warning) in [
        ("node c 192.0.2.3 {\nauto_takeover off\n}", "exec /x", "on c { ... }"),
        ("witness w 192.0.2.3 { statedir /w }", "exec /x", "braces are ignored"),
        ("node c: 192.0.2.3", "exec /x", "colon is read"),
        ("node c host#1", "exec /x", "begins a comment"),
        ("", "exec /srv/c#/run", "begins a comment"),
        ("", "ocf heartbeat:x dir=a#b port=1", "begins a comment"),
        ("", "ocf heartbeat:x dir=\"a\"#b", "begins a comment"),
        ("", "process /x --color #fff --port 80", "begins a comment"),
        ("", "process /x -f // the server", "does not begin a comment"),
        ("", "filesystem /dev/x /srv // data", "does not begin a comment"),
        ("", "exec /x\nfriends 192.0.2.9 unit nginx", "read as a host name"),
        ("", "exec /x\non a { friends 192.0.2.9\nunit nginx }", "read as a host name"),
        ("friends 192.0.2.9\nwitnes w 192.0.2.3", "exec /x", "the parameter `witness`"),
        ("", "filesystem /dev/x /srv weight 10", "read as a value"),
        ("", "process /x stop_timeout 2", "read as a value"),
        ("# slow\rlease 9", "exec /x", "carriage return"),
        ("on B { statedir /b }", "exec /x", "no node is called `B`"),
        ("on a.example { statedir /a }", "exec /x", "ignored on this host"),
        ("", "exec /x\non a.example { weight 1 }", "ignored on this host"),
        ("on b { attempts 2 }", "exec /x attempts 3", "every resource overrides it"),
        ("exec /x", "unit web", "`exec` has no effect"),
        ("", "unit web\npidfile /run/x", "`pidfile` has no effect"),
        ("fence_delay 9", "exec /x", "no `fence` script"),
        ("failback on", "exec /x role_on_start secondary", "`failback` has no effect"),
    ] {
        let (outcome, shown) = on_a(&file(top, inside));
        assert!(outcome.config.is_some() && outcome.diagnostics.len() == 1, "{top} {inside}: {shown}");
        assert!(shown.contains(warning), "{top} {inside}: {shown}");
    }
    let (_, shown) = on_a("on c { statedir /c }\nresource r { exec /x on a { remote b } }");
    assert!(shown.contains("no node is called `c`"), "{shown}");
}

#[test]
fn ordinary_comments_and_defaults_get_no_warning() {
    for (top, inside) in [
        ("attempts 5#five", "exec \"/x\"# the script"),
        ("", "process /x -f # foreground\nprocess /y \"a#b\" \"//\" #comment"),
        ("friends witness x\n  nodeA nodeB \"unit\" y", "exec /x"),
        ("attempts 2\non b.example { statedir /b }", "exec /x attempts 3"),
        ("", "process /bin/podman exec web timeout 5"),
        ("fence_delay 9", "exec /x on b { fence /off }"),
    ] {
        assert_eq!(on_a(&file(top, inside)).1, "");
    }
}

#[test]
fn an_error_names_the_habit_from_another_format() {
    for (line, hint) in [
        ("! stop on error", "comments begin with #"),
        ("// the web server", "comments begin with #"),
        (";lease 5", "comments begin with #"),
        ("/* the server */", "comments begin with #"),
        ("attempts 5 ! five", "comments begin with #"),
        ("address 192.0.2.10/24 // the address", "comments begin with #"),
        ("attempts 5;", "nginx"),
        ("unit nginx;", "nginx"),
        ("on a { weight 1 };", "nginx"),
        ("attempts = 5", "ini file"),
        ("[web]", "ini file"),
        ("attempts: 5", "YAML"),
        ("- unit nginx", "YAML"),
        ("fence '/x y'", "double quotes"),
        ("fence \u{201c}/x\u{201d}", "double quotes"),
        ("address 192.0.2.10/24 dev eth0", "leave out `dev`"),
        ("virtual_ipaddress { 192.0.2.10/24 }", "keepalived"),
        ("advert_int 1", "heartbeat_interval"),
        ("primitive ip ocf:heartbeat:IPaddr2", "Pacemaker"),
        ("ocf heartbeat:IPaddr2 params ip=192.0.2.10", "Pacemaker"),
        ("ocf ocf::heartbeat:IPaddr2", "Pacemaker"),
        ("filesystem /dev/x /srv ext4 defaults 0 2", "fstab"),
    ] {
        let (outcome, shown) = on_a(&file("", &format!("{line}\nexec /x")));
        let first = outcome.diagnostics.first().and_then(|found| found.hint.as_deref());
        assert!(outcome.config.is_none() && first.is_some_and(|first| first.contains(hint)), "{line}: {shown}");
    }
    assert_eq!(on_a(&file("", "! stop on error\nexec /x")).0.diagnostics.len(), 1);
}

#[test]
fn no_message_shows_the_password_of_a_part() {
    for line in [
        "ocf heartbeat:x passwd=abc#hunter2",
        "process /x --token abc#hunter2",
        "process /x a#b --token hunter2",
        "filesystem //n/s /srv cifs user=x,password=hunter2 0 0",
        "filesystem https://x:hunter2@n/s srv",
        "mount //n/s /srv cifs password=hunter2",
        "; filesystem //n/s /srv cifs password=hunter2",
    ] {
        let (_, shown) = on_a(&file("", line));
        assert!(!shown.is_empty() && !shown.contains("hunter2"), "{line}: {shown}");
    }
}

#[test]
fn a_file_of_the_first_release_may_name_hosts_like_later_parameters() {
    let friends = |list: &str| {
        let (outcome, shown) = on_a(&format!("friends {list}\nresource r {{ exec /x on a {{ remote b }} }}"));
        let hosts: Vec<_> = outcome.config?.friends.into_iter().map(|friend| friend.text).collect();
        assert!(shown.contains("read as a host name"), "{shown}");
        Some(hosts.join(" "))
    };
    for list in ["fence_delay", "x kill_timeout y", "auto_takeover 192.0.2.9", "x\nwitness y"] {
        assert_eq!(friends(list), Some(list.replace('\n', " ")));
    }
    for mistake in ["x\nfence_required yes", "x fence_delay 5sec", "x\nnode a 192.0.2.1\nnode b"] {
        assert_eq!(friends(mistake), None, "{mistake}");
    }
}

#[test]
fn host_on_a_line_of_its_own_may_look_like_a_misspelt_keyword() {
    let remotes = |line: &str| {
        let text = alloc::format!("resource r {{\nexec /r\non a {{\nremote b\n{line}\n}}\n}}\n");
        let config = crate::load(&text, &crate::NodeName::new("a").unwrap()).config;
        config.map(|config| config.resources[0].remotes.len())
    };
    assert_eq!([remotes("hemore"), remotes("priorty 5")], [Some(2), None]);
}
