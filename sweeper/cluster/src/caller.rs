//! Who has sent a request, and whether that is an operator.

use crate::error::invalid;
use strandline_embed::Error;

/// The client that has sent a request, as its certificate names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    pub(crate) name: String,
    pub(crate) is_operator: bool,
}

impl Caller {
    /// The first DNS name of its certificate. It is empty if that has none.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Fails unless it is one of this member's [operators](crate::Builder::operators).
    ///
    /// # Errors
    ///
    /// `Invalid`, with its name.
    pub fn require_operator(&self) -> Result<(), Error> {
        if self.is_operator {
            return Ok(());
        }
        Err(invalid(format!(
            "the certificate of {:?} is not an operator's: use one that the members list as operators",
            self.name
        )))
    }
}
