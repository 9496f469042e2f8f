//! The interactive prompts of `hastmonctl setup`, used when no hosts are given. An invalid host is asked for again; end
//! of input aborts.

use std::io::{self, BufRead, Write};
use std::net::Ipv4Addr;

use crate::cli::{HostSpec, SetupArgs};

/// Prompts for the hosts, the service and, with only two hosts, a fence script.
///
/// # Errors
/// If the input ends, or on an I/O error.
pub(super) fn ask(
    here: &str,
    wanted: &mut SetupArgs,
    input: &mut impl BufRead,
    output: &mut impl Write,
) -> io::Result<()> {
    let short = here.split('.').next().unwrap_or_default();
    writeln!(
        output,
        "Which hosts can run the service? Enter one per line, the preferred host first, with its name and the \
         address at which\nthe others reach it, such as: {short} 192.0.2.1. This host is called {short}. An empty \
         line ends the list."
    )?;
    while let Some(member) = read_host(input, output)? {
        wanted.nodes.push(member);
    }
    if wanted.witnesses.is_empty() {
        writeln!(
            output,
            "\nA witness votes and runs nothing. With two hosts, it lets one take over when the other fails; any \
             third host will do.\nEnter its name and address, or an empty line for none."
        )?;
        wanted.witnesses.extend(read_host(input, output)?);
    }
    if wanted.nodes.len() + wanted.witnesses.len() == 2 && wanted.fence.is_none() {
        writeln!(
            output,
            "\nWithout a witness, two hosts need a fence script that powers off the other host, or there is no \
             automatic failover.\nEnter its path, or an empty line for none."
        )?;
        wanted.fence = Some(read_answer(input, output)?).filter(|path| !path.is_empty());
    }
    if wanted.exec.is_none() && wanted.unit.is_empty() && wanted.process.is_none() && !super::has_database(wanted) {
        writeln!(
            output,
            "\nWhat should run? Enter a systemd unit, such as nginx; or the path of a script that handles start, \
             stop and status, the\nsame on all hosts; or, for a program that stays in the foreground, the word \
             process and its command. Enter an empty\nline to add it later."
        )?;
        let what = read_answer(input, output)?;
        match what.split_once(char::is_whitespace) {
            Some(("process", command)) => wanted.process = Some(command.trim().to_string()),
            _ if what.is_empty() => {}
            _ if what.starts_with('/') => wanted.exec = Some(what),
            _ => wanted.unit.push(what),
        }
    }
    if wanted.addresses.is_empty() {
        writeln!(
            output,
            "\nWhich floating address do clients use to reach the service? Enter it with its prefix length, such as \
             192.0.2.10/24, or\nan empty line for none."
        )?;
        wanted.addresses.extend(Some(read_answer(input, output)?).filter(|address| !address.is_empty()));
    }
    writeln!(output)
}

/// Reads a name and an address; `None` for an empty line.
fn read_host(input: &mut impl BufRead, output: &mut impl Write) -> io::Result<Option<HostSpec>> {
    loop {
        let answer = read_answer(input, output)?;
        match answer.parse() {
            _ if answer.is_empty() => return Ok(None),
            Ok(HostSpec { address, .. }) if is_invalid_ipv4(&address) => {
                writeln!(output, "{address} is not an address: an IPv4 address has four numbers up to 255")?;
            }
            Ok(member) => return Ok(Some(member)),
            Err(_) => writeln!(output, "Enter a name and an address, separated by a space, such as: a 192.0.2.1")?,
        }
    }
}

/// Whether the text has only digits and dots but is not a valid IPv4 address. It is then a typo, not a host name.
fn is_invalid_ipv4(address: &str) -> bool {
    address.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') && address.parse::<Ipv4Addr>().is_err()
}

fn read_answer(input: &mut impl BufRead, output: &mut impl Write) -> io::Result<String> {
    write!(output, "> ")?;
    output.flush()?;
    let mut line = String::new();
    if input.read_line(&mut line)? == 0 {
        return Err(io::Error::new(
            io::ErrorKind::UnexpectedEof,
            "Nothing was written: the input ended before all questions were answered.",
        ));
    }
    Ok(line.trim().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(answers: &str) -> (io::Result<()>, SetupArgs, String) {
        let mut wanted = SetupArgs { resource: "web".to_string(), ..SetupArgs::default() };
        let mut output = Vec::new();
        let result = ask("a.example.org", &mut wanted, &mut answers.as_bytes(), &mut output);
        (result, wanted, String::from_utf8(output).unwrap())
    }

    #[test]
    fn prompts_read_three_hosts_and_a_script() {
        let (result, wanted, output) =
            asked("a 192.0.2.1\nb\nb 192.0.2.300\nb  192.0.2.2 \n\nw=192.0.2.3\n/opt/web.sh\n\n");
        result.unwrap();
        let names = |list: &[HostSpec]| list.iter().map(|member| member.name.clone()).collect::<Vec<_>>().join(" ");
        assert_eq!((names(&wanted.nodes), names(&wanted.witnesses)), ("a b".to_string(), "w".to_string()));
        assert_eq!((wanted.exec.as_deref(), wanted.fence), (Some("/opt/web.sh"), None));
        for part in ["This host is called a.", "separated by a space", "192.0.2.300 is not an address"] {
            assert!(output.contains(part), "{output}");
        }
    }

    #[test]
    fn unit_name_is_distinguished_from_a_script_path() {
        let (result, wanted, _) = asked("a 192.0.2.1\nb 192.0.2.2\n\nw 192.0.2.3\nnginx\n192.0.2.10/24\n");
        result.unwrap();
        assert_eq!((wanted.unit, wanted.exec), (vec!["nginx".to_string()], None));
        assert_eq!(wanted.addresses, ["192.0.2.10/24"]);
    }

    #[test]
    fn process_is_recognized_by_its_keyword() {
        let (result, wanted, _) = asked("a=192.0.2.1\nb=192.0.2.2\n\nw=192.0.2.3\nprocess /usr/sbin/web -f\n\n");
        result.unwrap();
        assert_eq!((wanted.process.as_deref(), wanted.unit, wanted.exec), (Some("/usr/sbin/web -f"), Vec::new(), None));
        let shown = |list: &[HostSpec]| list.iter().map(|host| host.address.clone()).collect::<Vec<_>>();
        assert_eq!(
            (shown(&wanted.nodes), shown(&wanted.witnesses)),
            (vec!["192.0.2.1".into(), "192.0.2.2".into()], vec!["192.0.2.3".into()])
        );
    }

    #[test]
    fn database_needs_no_other_service() {
        let mut wanted = SetupArgs { redis: Some("/r.conf".to_string()), ..SetupArgs::default() };
        let answers = "a 192.0.2.1\nb 192.0.2.2\n\nw 192.0.2.3\n192.0.2.10/24\n";
        ask("a", &mut wanted, &mut answers.as_bytes(), &mut io::sink()).unwrap();
        assert_eq!(wanted.addresses, ["192.0.2.10/24"]);
    }

    #[test]
    fn two_hosts_are_prompted_for_a_fence_script() {
        let (result, wanted, _) = asked("a 192.0.2.1\nb 192.0.2.2\n\n\n/opt/off.sh\n\n\n");
        result.unwrap();
        assert_eq!((wanted.fence.as_deref(), wanted.exec), (Some("/opt/off.sh"), None));
        assert!(asked("a 192.0.2.1\n").0.is_err());
    }
}
