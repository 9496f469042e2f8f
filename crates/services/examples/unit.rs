//! Runs one operation on a unit, for testing on a host: `unit check|doubt|take_charge|start|stop|kill|status|release
//! NAME [SECONDS]`; `kill` takes milliseconds. Exits with 0 on success or if the unit runs, with 1 if it is stopped,
//! and otherwise with 2 and a message.

use std::env;
use std::process::ExitCode;
use std::time::Duration;

use hastmon_part::PartState;
use hastmon_services::unit;

fn main() -> ExitCode {
    let args: Vec<String> = env::args().skip(1).collect();
    let words: Vec<&str> = args.iter().map(String::as_str).collect();
    let (action, name, seconds) = match *words.as_slice() {
        [action, name] => (action, name, Ok(10)),
        [action, name, seconds] => (action, name, seconds.parse()),
        _ => ("", "", Ok(0)),
    };
    let Ok(seconds) = seconds else {
        eprintln!("how many seconds it may take is a number");
        return ExitCode::from(2);
    };
    let unit = unit::new(name.to_owned(), "web".to_owned(), &[]);
    let done = match action {
        "check" => unit.check(),
        "doubt" => unit.warning().map_or(Ok(()), Err),
        "take_charge" => unit.take_control(),
        "start" => unit.start(),
        "stop" => unit.stop(Duration::from_secs(seconds)),
        "kill" => unit.kill(Duration::from_millis(seconds)),
        "release" => unit.release(),
        "status" => match unit.status() {
            PartState::Running | PartState::Degraded(_) => Ok(()),
            PartState::Stopped => return ExitCode::from(1),
            PartState::Unclear(why) => Err(why),
        },
        _ => Err("unit check|doubt|take_charge|start|stop|kill|status|release NAME [SECONDS]".to_owned()),
    };
    done.map_or_else(
        |why| {
            eprintln!("{why}");
            ExitCode::from(2)
        },
        |()| ExitCode::SUCCESS,
    )
}
