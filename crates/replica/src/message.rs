//! Messages with a full form for operators, and a public form for HTTP, which has no authentication.
//!
//! Arguments and output of programs may hold secrets. A `String` is therefore hidden in the public form, unless it is
//! declared public. A string literal is public. Join the pieces with `+`: `public!("on {node}: ") + output`.

use alloc::boxed::Box;
use alloc::string::String;
use core::fmt;
use core::ops::{Add, Deref};

/// Takes the place of hidden text.
pub const HIDDEN: &str = "[…]";

/// Formats a public message. The arguments must be names, numbers or hastmon's own words, and never a [`Message`].
#[macro_export]
macro_rules! public {
    ($($format:tt)*) => { $crate::message::Message::formatted(format_args!($($format)*)) };
}

/// A text in both forms. It is displayed, compared and dereferenced in its full form.
#[derive(Clone, Default, Eq, serde::Serialize, serde::Deserialize)]
pub struct Message {
    full: Box<str>,
    public: Box<str>,
}

impl Message {
    /// A message with these two forms.
    pub fn new(full: impl Into<Box<str>>, public: impl Into<Box<str>>) -> Self {
        Self { full: full.into(), public: public.into() }
    }

    /// A text without any arguments or output of programs.
    pub fn public(text: impl Into<String>) -> Self {
        let text = text.into();
        Self::new(text.clone(), text)
    }

    /// For [`public!`](crate::public).
    pub fn formatted(text: fmt::Arguments<'_>) -> Self {
        Self::public(alloc::fmt::format(text))
    }

    /// The full form.
    pub fn as_str(&self) -> &str {
        &self.full
    }

    /// The form that anyone may read.
    pub fn public_form(&self) -> &str {
        &self.public
    }

    /// Discards all but the public form.
    pub fn hide(&mut self) {
        self.full.clone_from(&self.public);
    }

    /// Changes both forms in the same way.
    pub fn map(&self, change: impl Fn(&str) -> String) -> Self {
        Self::new(change(&self.full), change(&self.public))
    }

    /// Joins messages with semicolons. `None` if there are none.
    pub fn join(messages: impl Iterator<Item = Self>) -> Option<Self> {
        messages.reduce(|all, next| all + "; " + next)
    }
}

impl From<String> for Message {
    fn from(text: String) -> Self {
        let public = if text.is_empty() { "" } else { HIDDEN };
        Self::new(text, public)
    }
}

impl From<&'static str> for Message {
    fn from(literal: &'static str) -> Self {
        Self::public(literal)
    }
}

impl<T: Into<Self>> Add<T> for Message {
    type Output = Self;

    fn add(self, more: T) -> Self {
        let more = more.into();
        Self::new([self.full, more.full].concat(), [self.public, more.public].concat())
    }
}

impl Deref for Message {
    type Target = str;

    fn deref(&self) -> &str {
        &self.full
    }
}

impl<T: Deref<Target = str>> PartialEq<T> for Message {
    fn eq(&self, other: &T) -> bool {
        *self.full == **other
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self)
    }
}

impl fmt::Debug for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.full)
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn only_literals_and_declared_text_are_public() {
        let message = public!("on {}: ", 'a') + String::from("hunter2") + "; retrying";
        assert_eq!((&*message, message.public_form()), ("on a: hunter2; retrying", "on a: […]; retrying"));
    }
}
