//! Sets up the terminal for `watch` and always restores it: on exit, on Ctrl-Z, on errors and on panics.

use std::io;
use std::panic;

use ratatui::backend::CrosstermBackend;
use ratatui::crossterm::event::{self, KeyCode, KeyEventKind, KeyModifiers};
use ratatui::crossterm::{cursor, execute, terminal};
use ratatui::layout::Rect;
use ratatui::{Frame, TerminalOptions, Viewport};

use super::model::{Key, WatchInput};

/// Leaves the alternate screen and shows the cursor. It is sent in a single write that needs no lock.
const RESTORE_SEQUENCE: &[u8] = b"\x1b[?1049l\x1b[?25h";
/// The size assumed for a terminal that does not report one, such as a serial line.
const FALLBACK_SIZE: (u16, u16) = (80, 24);

/// The terminal in raw mode on the alternate screen. Dropping it restores the terminal.
pub(super) struct Terminal {
    screen: ratatui::Terminal<CrosstermBackend<io::Stdout>>,
    area: Rect,
}

impl Terminal {
    /// Sets up the terminal, and installs a panic hook that restores it.
    ///
    /// # Errors
    /// If the terminal cannot be set up.
    pub(super) fn take() -> io::Result<Self> {
        let default = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            let _ = restore();
            default(panic);
        }));
        let area = area();
        let mut terminal = Self { screen: screen(area)?, area };
        terminal.enter()?;
        Ok(terminal)
    }

    fn enter(&mut self) -> io::Result<()> {
        terminal::enable_raw_mode()?;
        execute!(io::stdout(), terminal::EnterAlternateScreen, cursor::Hide)?;
        self.redraw()
    }

    /// Sets up the terminal again after another program has used it, for example after SIGCONT.
    ///
    /// # Errors
    /// If the terminal cannot be restored or set up.
    pub(super) fn take_again(&mut self) -> io::Result<()> {
        restore()?;
        self.enter()
    }

    /// Restores the terminal and suspends the process, as for Ctrl-Z. Returns when the process is continued.
    ///
    /// # Errors
    /// If the terminal cannot be restored or set up, or the signal cannot be sent.
    pub(super) fn suspend(&mut self) -> io::Result<()> {
        restore()?;
        // Signal the whole process group. The system ignores this in an orphaned group, which nobody could continue.
        rustix::process::kill_current_process_group(rustix::process::Signal::TSTP)?;
        self.enter()
    }

    /// Clears the screen, so that the next draw writes everything.
    ///
    /// # Errors
    /// If the terminal cannot be written to.
    pub(super) fn redraw(&mut self) -> io::Result<()> {
        execute!(io::stdout(), terminal::Clear(terminal::ClearType::All))?;
        self.screen = screen(self.area)?;
        Ok(())
    }

    /// Draws what has changed.
    ///
    /// # Errors
    /// The terminal cannot be written to.
    pub(super) fn draw(&mut self, draw: impl FnOnce(&mut Frame<'_>)) -> io::Result<()> {
        let area = area();
        if area != self.area {
            self.area = area;
            self.redraw()?;
        }
        self.screen.draw(draw)?;
        Ok(())
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // The terminal may be gone.
        let _ = restore();
    }
}

/// Restores the terminal. It is safe to call more than once.
fn restore() -> io::Result<()> {
    let mode = terminal::disable_raw_mode();
    rustix::io::write(rustix::stdio::stdout(), RESTORE_SEQUENCE)?;
    mode
}

/// A new, empty screen buffer. ratatui's own `clear` would query the cursor position and wait for the reply.
fn screen(area: Rect) -> io::Result<ratatui::Terminal<CrosstermBackend<io::Stdout>>> {
    let options = TerminalOptions { viewport: Viewport::Fixed(area) };
    ratatui::Terminal::with_options(CrosstermBackend::new(io::stdout()), options)
}

fn area() -> Rect {
    let is_known = |(columns, rows): &(u16, u16)| *columns > 0 && *rows > 0;
    let (columns, rows) = terminal::size().ok().filter(is_known).unwrap_or(FALLBACK_SIZE);
    Rect::new(0, 0, columns, rows)
}

/// Blocks until the next key press or window resize.
///
/// # Errors
/// If the terminal cannot be read.
pub(super) fn next() -> io::Result<WatchInput> {
    loop {
        match event::read()? {
            event::Event::Resize(..) => return Ok(WatchInput::Resized),
            event::Event::Key(key) if key.kind != KeyEventKind::Release => {
                return Ok(WatchInput::Key(map_key(key.code, key.modifiers.contains(KeyModifiers::CONTROL))));
            }
            _ => {}
        }
    }
}

const fn map_key(code: KeyCode, is_control: bool) -> Key {
    match (code, is_control) {
        (KeyCode::Char('c'), true) => Key::Interrupt,
        (KeyCode::Char('z'), true) => Key::Suspend,
        (KeyCode::Char('l'), true) => Key::Redraw,
        (KeyCode::Up, _) => Key::Up,
        (KeyCode::Down, _) => Key::Down,
        (KeyCode::Enter, _) => Key::Enter,
        (KeyCode::Esc, _) => Key::Escape,
        (KeyCode::Char(character), false) => Key::Char(character),
        _ => Key::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn panic_restores_the_terminal_before_printing() {
        let program = std::env::current_exe().unwrap();
        let test = format!(
            "{} --exact watch::terminal::tests::helper_process::panics_on_purpose --ignored --nocapture",
            program.display()
        );
        let command = format!("stty -g; {test}; stty -g");
        let output = Command::new("script").args(["-qec", &command, "/dev/null"]).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        let settings = [text.lines().next(), text.lines().last()].map(Option::unwrap);
        assert!(settings[0].contains(":0:0") && settings[0] == settings[1], "{text:?}");
        let offset = |part: &str| text.find(part).unwrap_or_else(|| panic!("no {part:?} in {text:?}"));
        let left = offset("\u{1b}[?1049l\u{1b}[?25h");
        assert!(offset("\u{1b}[?1049h") < left && left < offset("on purpose\r\n"), "{text:?}");
    }

    #[test]
    fn key_codes_are_mapped() {
        assert_eq!(map_key(KeyCode::Char('c'), true), Key::Interrupt);
        assert_eq!(map_key(KeyCode::Char('c'), false), Key::Char('c'));
        assert_eq!(map_key(KeyCode::Char('y'), true), Key::Other, "a yes is typed on purpose");
        assert_eq!(map_key(KeyCode::Up, false), Key::Up);
        assert_eq!(map_key(KeyCode::F(1), false), Key::Other);
    }

    mod helper_process {
        use super::*;

        /// Needs a terminal.
        #[test]
        #[ignore = "other tests start this process"]
        fn panics_on_purpose() {
            std::mem::forget(Terminal::take().unwrap());
            panic!("on purpose");
        }
    }
}
