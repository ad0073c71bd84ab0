//! Runs a program in a pseudo-terminal and reads its screen.

use std::fs::File;
use std::io::{Read, Write};
use std::num::NonZeroU16;
use std::os::fd::OwnedFd;
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use rustix::pty::{OpenptFlags, grantpt, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::{LocalModes, Winsize, tcgetattr, tcsetwinsize};
use tokio::process::{Child, Command};

use super::wait::eventually;

/// The time that the program may take to exit.
const DEADLINE: Duration = Duration::from_secs(30);

/// A pseudo-terminal with a program in it. Dropping it kills the program.
pub struct Terminal {
    /// The test's side of the terminal, to which key presses are written.
    master: File,
    /// The program's side of the terminal, kept so that its modes can be read after the exit.
    slave: OwnedFd,
    parser: Arc<Mutex<vt100::Parser>>,
    child: Child,
}

impl Terminal {
    /// Runs a command, made by [`super::program_in_session`], on a screen of this size.
    pub fn run(mut command: Command, columns: u16, lines: u16) -> Self {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY;
        let master = openpt(flags).unwrap();
        grantpt(&master).unwrap();
        unlockpt(&master).unwrap();
        let slave = ioctl_tiocgptpeer(&master, flags).unwrap();
        tcsetwinsize(&master, size(columns, lines)).unwrap();

        let end = || slave.try_clone().unwrap();
        let child = command.env("TERM", "xterm-256color").stdin(end()).stdout(end()).stderr(end());
        let child = child.spawn().unwrap();
        // The command also holds the program's side open, which would hide the exit from the
        // reader.
        drop(command);

        let (master, parser) = (
            File::from(master),
            Arc::new(Mutex::new(vt100::Parser::new(non_zero(lines), non_zero(columns), 0))),
        );
        let (mut reader, screen) = (master.try_clone().unwrap(), Arc::clone(&parser));
        std::thread::spawn(move || {
            let mut bytes = [0; 4_096];
            // The read fails once the program's side has been closed.
            while let Ok(read @ 1..) = reader.read(&mut bytes) {
                screen.lock().process(&bytes[..read]);
            }
        });
        Self { master, slave, parser, child }
    }

    pub fn press(&mut self, keys: &str) {
        self.master.write_all(keys.as_bytes()).unwrap();
    }

    pub fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(i32::try_from(self.child.id().unwrap()).unwrap()).unwrap();
        kill_process(pid, signal).unwrap();
    }

    pub fn resize(&self, columns: u16, lines: u16) {
        self.parser.lock().screen_mut().set_size(non_zero(lines), non_zero(columns));
        tcsetwinsize(&self.master, size(columns, lines)).unwrap();
    }

    /// Returns the lines on the screen.
    pub fn lines(&self) -> Vec<String> {
        self.parser.lock().screen().contents().lines().map(str::to_owned).collect()
    }

    /// Waits until a line contains `expected`, ignoring the amount of whitespace between words.
    pub async fn shows(&self, expected: &str) -> String {
        let is_match = |line: &String| {
            let line = line.split_whitespace().collect::<Vec<_>>().join(" ");
            line.contains(expected)
        };
        let what = format!("{expected:?} on the screen");
        let found = eventually(&what, || async { self.lines().into_iter().find(is_match) });
        let found = tokio::time::timeout(DEADLINE / 2, found).await;
        found.unwrap_or_else(|_| {
            panic!("no {expected:?} on the screen:\n{}", self.lines().join("\n"))
        })
    }

    /// Waits for the program to exit.
    pub async fn wait_for_exit(&mut self) -> ExitStatus {
        let status = tokio::time::timeout(DEADLINE, self.child.wait()).await;
        status.expect("the program exits in time").unwrap()
    }

    /// Asserts that line editing, echo, signals, the main screen and the cursor are restored.
    pub async fn is_restored(&self) {
        let modes = tcgetattr(&self.slave).unwrap().local_modes;
        assert!(modes.contains(LocalModes::ICANON | LocalModes::ECHO | LocalModes::ISIG));
        eventually("the main screen and the cursor are restored", || async {
            let parser = self.parser.lock();
            let screen = parser.screen();
            (!screen.alternate_screen() && !screen.hide_cursor()).then_some(())
        })
        .await;
    }
}

fn non_zero(n: u16) -> NonZeroU16 {
    NonZeroU16::new(n).expect("the screen size is not zero")
}

fn size(columns: u16, lines: u16) -> Winsize {
    Winsize { ws_row: lines, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 }
}
