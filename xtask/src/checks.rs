//! Checks of the source besides the test suites.

pub(crate) mod ci;
pub(crate) mod fuzz;
pub(crate) mod lint;
pub(crate) mod mutants;
