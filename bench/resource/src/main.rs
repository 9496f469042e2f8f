//! The `exec` script of the benchmarks, written as a very cheap program. A resource is a file. Every run and state
//! change is appended to the lab's event log, in the format of `crates/harness/src/events.rs` but with
//! nanoseconds. The program is run through a link `LAB/NODE/NAME`, which identifies the lab and node. `status` runs are
//! logged only while the file `LAB/trace` exists.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use rustix::time::{ClockId, clock_gettime};

/// The exit code for an error in the benchmark itself (`EX_SOFTWARE`), as opposed to a script result.
const BROKEN: u8 = 70;

/// The clock of the lab's event log. The benchmarks need Linux, and elsewhere this only has to compile.
#[cfg(target_os = "linux")]
const CLOCK: ClockId = ClockId::Boottime;
#[cfg(not(target_os = "linux"))]
const CLOCK: ClockId = ClockId::Monotonic;

struct LabNode {
    lab: PathBuf,
    dir: PathBuf,
    node: String,
}

impl LabNode {
    fn of(program: &str) -> Option<Self> {
        let dir = Path::new(program).parent()?;
        let node = dir.file_name()?.to_str()?.to_owned();
        Some(Self { lab: dir.parent()?.to_owned(), dir: dir.to_owned(), node })
    }

    /// Appends one line in a single write, because other processes write to the same file.
    fn log(&self, what: &str) -> io::Result<()> {
        let now = clock_gettime(CLOCK);
        let line = format!("{}{:09} {} {what} pid={}\n", now.tv_sec, now.tv_nsec, self.node, std::process::id());
        OpenOptions::new().append(true).open(self.lab.join("events"))?.write_all(line.as_bytes())
    }

    /// Runs a hook and returns its exit code.
    fn call(&self, event: &str, resource: &str, arguments: &str) -> io::Result<u8> {
        let file = self.dir.join("run").join(resource);
        if event == "status" {
            let traced = self.lab.join("trace").exists();
            if traced {
                self.log(arguments)?;
            }
            let code = u8::from(!file.exists());
            if traced {
                self.log(&format!("end {arguments}"))?;
            }
            return Ok(code);
        }
        self.log(arguments)?;
        match event {
            "start" if !file.exists() => {
                self.log(&format!("up {resource}"))?;
                File::create(file)?;
            }
            "stop" if file.exists() => {
                fs::remove_file(file)?;
                self.log(&format!("down {resource}"))?;
            }
            _ => {}
        }
        Ok(0)
    }
}

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().collect();
    let [program, event, resource, ..] = args.as_slice() else { return ExitCode::from(BROKEN) };
    let arguments = args.get(1..).unwrap_or_default().join(" ");
    match LabNode::of(program).map(|place| place.call(event, resource, &arguments)) {
        Some(Ok(code)) => ExitCode::from(code),
        Some(Err(error)) => {
            // The daemon logs standard error.
            _ = writeln!(io::stderr(), "{program}: {error}");
            ExitCode::from(BROKEN)
        }
        None => ExitCode::from(BROKEN),
    }
}
