//! Reads single keys from the terminal, for `top`.

use std::future::pending;
use std::io::{Read as _, stdin};

use rustix::process::getpgrp;
use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcgetpgrp, tcsetattr,
};
use tokio::sync::oneshot;

/// The terminal on stdin, if there is one. Dropping this restores its modes.
pub(super) struct Keyboard(Option<Termios>);

impl Keyboard {
    pub(super) fn of_stdin() -> Self {
        Self(tcgetattr(stdin()).ok().filter(|_| !is_background()))
    }

    /// The key that ends the program.
    pub(super) const fn quit_key(&self) -> &'static str {
        if self.0.is_some() { "q" } else { "Ctrl-C" }
    }

    /// Lets keys arrive without Enter and without an echo. A shell undoes that at Ctrl-Z, so call it for each page.
    pub(super) fn take(&self) {
        if let Some(mut modes) = self.0.clone() {
            modes
                .local_modes
                .remove(LocalModes::ICANON | LocalModes::ECHO);
            modes.special_codes[SpecialCodeIndex::VMIN] = 1;
            set_modes(&modes);
        }
    }

    /// Waits until the user presses `q`.
    pub(super) async fn quit(&self) {
        let (pressed, quit) = oneshot::channel();
        if self.0.is_some() {
            // Use a plain thread. At exit the runtime would wait for one of its own threads, and so for a key press.
            std::thread::spawn(move || {
                let mut keys = stdin().lock().bytes().map_while(Result::ok);
                if keys.any(|key| matches!(key, b'q' | b'Q')) {
                    let _ = pressed.send(());
                }
            });
        }
        if quit.await.is_err() {
            pending::<()>().await;
        }
    }
}

impl Drop for Keyboard {
    fn drop(&mut self) {
        if let Some(modes) = &self.0 {
            set_modes(modes);
        }
    }
}

/// The kernel stops a process in the background that reads the terminal or changes its modes.
fn is_background() -> bool {
    tcgetpgrp(stdin()).is_ok_and(|group| group != getpgrp())
}

fn set_modes(modes: &Termios) {
    if !is_background() {
        // This fails only for a terminal that is gone.
        let _ = tcsetattr(stdin(), OptionalActions::Now, modes);
    }
}
