//! Macros that write to standard output and standard error. They replace the standard library's macros throughout the
//! program, because those panic if the reader closes the pipe (`kybern image list | head`).

use std::fmt::Arguments;
use std::io::{ErrorKind, Write};

macro_rules! print {
    ($($argument:tt)*) => { $crate::output::write(format_args!($($argument)*)) };
}

macro_rules! println {
    ($($argument:tt)*) => { $crate::output::write(format_args!("{}\n", format_args!($($argument)*))) };
}

macro_rules! eprintln {
    ($($argument:tt)*) => { $crate::output::write_error(format_args!($($argument)*)) };
}

/// Writes text to standard output. If the reader has closed the pipe, the command continues silently, since it may have
/// other work to finish. Any other error ends the program, because the requested output would be lost.
#[expect(clippy::exit, reason = "callers cannot return the error to `main`")]
pub fn write(text: Arguments<'_>) {
    let mut out = std::io::stdout().lock();
    match out.write_fmt(text).and_then(|()| out.flush()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            eprintln!("error: cannot write to standard output: {error}");
            std::process::exit(1);
        }
        _ => {}
    }
}

/// Writes a line to standard error. A failure is ignored, since there is no other place to report it.
pub fn write_error(line: Arguments<'_>) {
    _ = writeln!(std::io::stderr(), "{line}");
}
