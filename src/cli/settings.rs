//! Rules that apply to the environment variables and values of all flags.

use std::str::FromStr;

use clap::Command;
use clap::error::{ContextKind, ContextValue};
use ratequeue_input::env;

/// Detaches each flag from its environment variable if that is blank, so that it counts as unset.
pub fn ignore_blank_variables(command: Command) -> Command {
    let command = command.mut_args(|arg| {
        let name = arg.get_env().filter(|name| std::env::var_os(name).is_some());
        if name.is_some_and(|name| env::raw(name).is_none()) { arg.env(None) } else { arg }
    });
    command.mut_subcommands(ignore_blank_variables)
}

/// Returns the variable that supplied the value of a usage error. clap names only the flag, which
/// the user never typed.
pub fn variable_of(command: &Command, error: &clap::Error) -> Option<String> {
    let (ContextValue::String(flag), ContextValue::String(value)) =
        (error.get(ContextKind::InvalidArg)?, error.get(ContextKind::InvalidValue)?)
    else {
        return None;
    };
    let long = flag.strip_prefix("--")?.split([' ', '=', '[']).next()?;
    let is_typed = std::env::args_os()
        .any(|arg| arg.to_string_lossy().split('=').next() == Some(&format!("--{long}")));
    if is_typed {
        return None;
    }

    let mut pending = vec![command];
    while let Some(command) = pending.pop() {
        let flags = command.get_arguments().filter(|arg| arg.get_long() == Some(long));
        let mut names = flags.filter_map(clap::Arg::get_env);
        let has_value = |text: std::ffi::OsString| text.to_string_lossy().contains(value.as_str());
        if let Some(name) = names.find(|name| env::raw(name).is_some_and(has_value)) {
            return Some(name.to_string_lossy().into_owned());
        }
        pending.extend(command.get_subcommands());
    }
    None
}

/// Parses a value without surrounding whitespace, such as an item of `a, b`.
pub fn trimmed<T: FromStr>(text: &str) -> Result<T, T::Err> {
    text.trim().parse()
}
