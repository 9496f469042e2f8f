//! The encoding of a [`Message`]. The full form is a string field. The public form is an optional second field, without
//! which the whole text is hidden.

use alloc::format;
use alloc::string::ToString as _;

use hastmon_replica::message::{HIDDEN, Message};

use super::nv::{Fields, List};

impl List {
    /// Appends both forms of a message.
    pub(crate) fn with_message(self, name: &str, message: &Message) -> Self {
        self.with_str(name, message).with_public_form(name, message)
    }

    /// Appends only the public form, for a field with its own encoding. Most messages are wholly public, and need only
    /// a flag.
    pub(super) fn with_public_form(self, name: &str, message: &Message) -> Self {
        match message.public_form() {
            "" | HIDDEN => self,
            public if public == message.as_str() => self.with_flag(&format!("is_public_{name}"), true),
            public => self.with_str(&format!("public_{name}"), public),
        }
    }
}

impl Fields<'_> {
    pub(crate) fn message(self, name: &str) -> Option<Message> {
        Some(self.message_of(name, self.str(name)?))
    }

    /// Adds the public form to the text that was decoded from the field `name`.
    pub(super) fn message_of(self, name: &str, full: &str) -> Message {
        match self.str(&format!("public_{name}")) {
            Some(public) => Message::new(full, public),
            None if self.flag(&format!("is_public_{name}")) => Message::public(full),
            None => full.to_string().into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::String;

    use super::*;

    #[test]
    fn both_forms_cross_the_wire_and_text_of_older_nodes_is_hidden() {
        let secret = || Message::from(String::from("hunter2"));
        for sent in ["no primary".into(), secret(), Message::from("start: ") + secret(), Message::default()] {
            let list = List::new().with_message("why", &sent);
            assert_eq!(list.str("why"), Some(&*sent));
            assert_eq!(list.fields().message("why").unwrap().public_form(), sent.public_form());
        }
        assert_eq!(List::new().with_str("why", "hunter2").fields().message("why").unwrap().public_form(), HIDDEN);
    }
}
