//! The terminal's alternate screen. Dropping a [`Screen`] restores the terminal.

use std::io::{self, Read, Write};
use std::mem::MaybeUninit;
use tokio::sync::oneshot;

/// The alternate screen, no cursor and no line wrapping; and the reverse.
const ENTER: &str = "\x1b[?1049h\x1b[?25l\x1b[?7l";
const LEAVE: &str = "\x1b[?7h\x1b[?25h\x1b[?1049l";

pub struct Screen {
    /// `None` if the input is not a terminal.
    saved: Option<libc::termios>,
}

fn write(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes())?;
    out.flush()
}

fn set_input(settings: &libc::termios) {
    // SAFETY: the call only reads `settings`.
    unsafe { libc::tcsetattr(libc::STDIN_FILENO, libc::TCSANOW, settings) };
}

impl Screen {
    /// The receiver completes with `Ok` when the user presses q.
    pub fn enter() -> io::Result<(Screen, oneshot::Receiver<()>)> {
        let mut settings = MaybeUninit::<libc::termios>::uninit();
        // SAFETY: a successful call has filled `settings`.
        let saved = unsafe { (libc::tcgetattr(libc::STDIN_FILENO, settings.as_mut_ptr()) == 0).then(|| settings.assume_init()) };
        let (screen, (pressed, quit)) = (Screen { saved }, oneshot::channel());
        if let Some(mut keys) = saved {
            keys.c_lflag &= !(libc::ICANON | libc::ECHO);
            // Ctrl-Z and Ctrl-\ would leave the terminal in this mode.
            (keys.c_cc[libc::VMIN], keys.c_cc[libc::VSUSP], keys.c_cc[libc::VQUIT]) = (1, 0, 0);
            set_input(&keys);
            std::thread::Builder::new().name("keys".into()).spawn(move || {
                if io::stdin().lock().bytes().map_while(Result::ok).any(|key| key.eq_ignore_ascii_case(&b'q')) {
                    let _ = pressed.send(());
                }
            })?;
        }
        write(ENTER)?;
        Ok((screen, quit))
    }

    /// Rows and columns.
    pub fn size() -> (usize, usize) {
        let mut size = libc::winsize { ws_row: 0, ws_col: 0, ws_xpixel: 0, ws_ypixel: 0 };
        // SAFETY: the call only fills `size`.
        unsafe { libc::ioctl(libc::STDOUT_FILENO, libc::TIOCGWINSZ, &mut size) };
        if size.ws_row == 0 || size.ws_col == 0 { (24, 80) } else { (size.ws_row.into(), size.ws_col.into()) }
    }

    /// Cuts `text` to the size of the screen.
    pub fn draw(&self, text: &str) -> io::Result<()> {
        let (rows, columns) = Self::size();
        let lines = text.lines().chain(std::iter::repeat("")).take(rows);
        let lines = Vec::from_iter(lines.map(|line| format!("\x1b[2K{}", String::from_iter(line.chars().take(columns)))));
        write(&format!("\x1b[H{}", lines.join("\r\n")))
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        let _ = write(LEAVE);
        self.saved.iter().for_each(set_input);
    }
}
