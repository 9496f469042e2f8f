//! Takes a running part over from its host, and gives it back. The functions work for any part.

use crate::Part;

/// A part that can also run without hastmon.
pub trait Adoption: Part {
    /// Ends the part's own start at boot, without stopping it, so that hastmon can take it over. Idempotent.
    ///
    /// # Errors
    /// If a boot may still start it.
    fn adopt(&self) -> Result<(), String> {
        Ok(())
    }

    /// The faults of [`check`](Part::check) that [`adopt`](Self::adopt) does not remove.
    ///
    /// # Errors
    /// If the part would not work after that.
    fn check_adoptable(&self) -> Result<(), String> {
        self.check()
    }

    /// Reverses the adoption of a part that was running: it runs again without hastmon, also after a boot.
    ///
    /// # Errors
    /// If it does not start.
    fn undo_adoption(&self) -> Result<(), String> {
        self.start()?;
        self.give_back().map(drop)
    }

    /// Whether the part runs although no resource controls it.
    fn runs_unmanaged(&self) -> bool {
        false
    }

    /// Makes the running part independent of hastmon, also after a boot, once the daemons have let go of its resource.
    /// Idempotent. Returns sentences that say what is left for the operator to do.
    ///
    /// # Errors
    /// If the part still depends on hastmon.
    fn give_back(&self) -> Result<Vec<String>, String> {
        leave(self)
    }

    /// The commands that start the part at boot after [`give_back`](Self::give_back), if it needs a unit for that.
    ///
    /// # Errors
    /// If the part cannot be examined.
    fn boot_commands(&self) -> Result<Vec<Vec<String>>, String> {
        Ok(Vec::new())
    }

    /// The distribution's unit that starts this server after [`give_back`](Self::give_back), if the server listens only on
    /// those addresses that exist at its start.
    fn listening_unit(&self) -> Option<String> {
        None
    }
}

fn leave(part: &(impl Part + ?Sized)) -> Result<Vec<String>, String> {
    part.release()?;
    Ok(vec!["it stays as it is, but nothing starts it at the next boot".to_owned()])
}

/// See [`Adoption::adopt`].
pub fn adopt(part: &dyn Part) -> Result<(), String> {
    part.adoption().map_or(Ok(()), Adoption::adopt)
}

/// See [`Adoption::check_adoptable`].
pub fn check(part: &dyn Part) -> Result<(), String> {
    part.adoption().map_or_else(|| part.check(), Adoption::check_adoptable)
}

/// See [`Adoption::give_back`].
pub fn give_back(part: &dyn Part) -> Result<Vec<String>, String> {
    part.adoption().map_or_else(|| leave(part), Adoption::give_back)
}
