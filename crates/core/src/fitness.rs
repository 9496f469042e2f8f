//! What keeps a node from its part when a primary fails, as it tells the others. What it is, each finds out for itself (`supervisor/standby.rs`).

use alloc::string::String;

use serde::{Deserialize, Serialize};

/// Letters of what another node says of itself that are read: it goes into logs and on terminals.
pub(crate) const MAX_TOLD: usize = 300;

/// A standby whose script says so takes nothing over by itself. The reason may have another number each time, and is told there alone. Other nodes know it by
/// these words.
pub(crate) const NOT_READY: &str = "its script says that it is not ready";

/// A standby whose script cannot be started, or whose `status` hangs, stands last. Other nodes know it by these words.
pub(crate) const BROKEN_SCRIPT: &str = "its script does not work";

/// Why a node whose daemon ends gives no vote. Other nodes, of any version, know it by these words.
pub(crate) const LEAVING: &str = "it is being stopped";

/// What keeps a node from its part, in its own words. They stay the same as long as the reason does.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unfit {
    /// Why nobody could have its vote.
    pub vote: Option<String>,
    /// Why it would not take over.
    pub takeover: Option<String>,
    /// All that it lacks for that is the vote of the primary: it does take over what a primary gives up.
    pub needs_primary: bool,
    /// Why it cannot tell whether the resource runs there.
    pub script: Option<String>,
    /// Why a part of the resource cannot work there: an operator cannot have it there, either.
    pub parts: Option<String>,
    /// What is wrong around the resource though it runs there: clients may not reach it, or it cannot write.
    pub trouble: Option<String>,
}

impl Unfit {
    /// What another node has said, in the order of the fields.
    pub fn told(words: [Option<&str>; 5]) -> Self {
        let [vote, takeover, script, parts, trouble] = words.map(|words| words.map(clean));
        Self { vote, takeover, needs_primary: false, script, parts, trouble }
    }

    /// It would take over what a primary gives up.
    pub(crate) const fn would_follow(&self) -> bool {
        (self.takeover.is_none() || self.needs_primary) && self.parts.is_none()
    }

    /// Its daemon ends.
    pub(crate) fn is_leaving(&self) -> bool {
        self.vote.as_deref() == Some(LEAVING)
    }

    /// Its script says that it is not ready.
    pub(crate) fn is_not_ready(&self) -> bool {
        self.takeover.as_deref().is_some_and(|why| why.starts_with(NOT_READY))
    }

    /// Its script does not work.
    pub(crate) fn has_broken_script(&self) -> bool {
        self.takeover.as_deref().is_some_and(|why| why.starts_with(BROKEN_SCRIPT))
    }

    /// Its words.
    pub const fn as_array(&self) -> [&Option<String>; 5] {
        [&self.vote, &self.takeover, &self.script, &self.parts, &self.trouble]
    }
}

/// Without control characters. What is too long ends with a whole word and says so: half a path would be taken for all of it.
fn clean(text: &str) -> String {
    const MORE: &str = " ...";
    let letters = || text.chars().filter(|c| !c.is_control());
    if letters().nth(MAX_TOLD).is_none() {
        return letters().collect();
    }
    let head: String = letters().take(MAX_TOLD - MORE.len()).collect();
    [head.rsplit_once(' ').map_or(head.as_str(), |(words, _)| words), MORE].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_too_long_ends_with_a_whole_word_and_says_so() {
        let fits = "\u{e4}".repeat(MAX_TOLD);
        assert_eq!(clean(&fits), fits);
        assert_eq!(clean(&["there is no /srv/", &fits].concat()), "there is no ...");
        assert_eq!(clean(&fits.repeat(2)).chars().count(), MAX_TOLD);
    }

    #[test]
    fn the_words_that_other_versions_act_on_stay_as_they_are() {
        let unfit =
            Unfit::told([Some("it is being stopped"), Some("its script says that it is not ready"), None, None, None]);
        assert!(unfit.is_leaving() && unfit.is_not_ready());
        assert!(
            Unfit::told([None, Some("its script does not work: status hangs"), None, None, None]).has_broken_script()
        );
        assert!(!unfit.has_broken_script());
        assert!(!Unfit::default().is_leaving() && !Unfit::default().is_not_ready());
    }
}
