//! Tests of the command lines and released names, which need the libraries of both programs and start no daemon.
#![cfg(test)]

mod command_line;
mod names;
mod version;
