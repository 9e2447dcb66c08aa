//! The terminal that this command runs in.

use std::io::{self, Read as _, Write as _};

use rustix::termios::{LocalModes, OptionalActions, Termios, isatty, tcgetattr, tcgetwinsize, tcsetattr};
use warren_proto::v1;

use crate::output::printable;

/// Returns the terminal's size, if there is a terminal.
pub(crate) fn size() -> Option<v1::TerminalSize> {
    let size = tcgetwinsize(io::stdout()).or_else(|_| tcgetwinsize(io::stdin())).ok()?;
    Some(v1::TerminalSize { rows: size.ws_row.into(), columns: size.ws_col.into() })
}

pub(crate) fn is_input() -> bool {
    isatty(io::stdin())
}

pub(crate) fn is_output() -> bool {
    isatty(io::stdout())
}

/// Asks for a line at the terminal, without showing it.
pub(crate) fn read_password(prompt: &str) -> io::Result<String> {
    // In raw mode Ctrl-C is a key, so that the terminal is restored in any case.
    const CTRL_C: u8 = 3;
    const CTRL_D: u8 = 4;
    const BACKSPACE: u8 = 8;
    const DELETE: u8 = 127;

    let raw = Raw::enter()?;
    eprint!("{prompt}");
    let mut typed = Vec::new();
    for key in io::Read::bytes(io::stdin().lock()) {
        match key? {
            b'\r' | b'\n' => break,
            CTRL_C | CTRL_D => return Err(io::Error::new(io::ErrorKind::Interrupted, "no password was given")),
            // Removes one character of UTF-8: its continuation bytes, and its first.
            BACKSPACE | DELETE => while typed.pop().is_some_and(|byte: u8| byte & 0xc0 == 0x80) {},
            byte => typed.push(byte),
        }
    }
    drop(raw);
    eprintln!();
    Ok(String::from_utf8_lossy(&typed).into_owned())
}

/// Puts the terminal into raw mode until this is dropped.
#[derive(Debug)]
pub(crate) struct Raw(Termios);

impl Raw {
    pub(crate) fn enter() -> io::Result<Self> {
        let before = tcgetattr(io::stdin())?;
        let mut raw = before.clone();
        raw.make_raw();
        tcsetattr(io::stdin(), OptionalActions::Flush, &raw)?;
        Ok(Self(before))
    }
}

impl Drop for Raw {
    fn drop(&mut self) {
        // `Drain`: output that was written before is still shown in raw mode.
        let _ = tcsetattr(io::stdin(), OptionalActions::Drain, &self.0);
    }
}

/// Full-screen display, which restores the terminal when dropped.
#[derive(Debug)]
pub(crate) struct Screen {
    before: Option<Termios>,
}

impl Screen {
    pub(crate) fn enter() -> io::Result<Self> {
        let before = if is_input() { Some(tcgetattr(io::stdin())?) } else { None };
        if let Some(mut keys) = before.clone() {
            keys.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO);
            tcsetattr(io::stdin(), OptionalActions::Now, &keys)?;
        }
        // Switches to the alternate screen and hides the cursor.
        io::stdout().write_all(b"\x1b[?1049h\x1b[?25l")?;
        Ok(Self { before })
    }

    /// Shows lines, cut to the size of the terminal.
    pub(crate) fn show(&self, lines: &[String]) -> io::Result<()> {
        let size = size().unwrap_or_default();
        let room = |size: u32| if size == 0 { usize::MAX } else { size as usize };
        let mut picture = String::from("\x1b[H");
        for (number, line) in lines.iter().take(room(size.rows)).enumerate() {
            if number > 0 {
                picture.push_str("\r\n");
            }
            picture.extend(printable(line).chars().take(room(size.columns)));
            // Clears the rest of the line.
            picture.push_str("\x1b[K");
        }
        // Clears the rest of the screen.
        picture.push_str("\x1b[J");
        let mut stdout = io::stdout().lock();
        stdout.write_all(picture.as_bytes())?;
        stdout.flush()
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        let _ = io::stdout().write_all(b"\x1b[?25h\x1b[?1049l");
        let _ = io::stdout().flush();
        if let Some(before) = &self.before {
            let _ = tcsetattr(io::stdin(), OptionalActions::Now, before);
        }
    }
}

/// Resolves when the user presses q.
pub(crate) async fn quit() {
    let (sender, pressed) = tokio::sync::oneshot::channel();
    // Not joined: it may be in a read that never returns.
    std::thread::spawn(move || {
        let mut key = [0];
        while matches!(io::stdin().lock().read(&mut key), Ok(1)) {
            if key[0] == b'q' {
                let _ = sender.send(());
                return;
            }
        }
        // Stdin has ended: never resolves.
        std::mem::forget(sender);
    });
    let _ = pressed.await;
}
