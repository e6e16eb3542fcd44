//! Formats an error with all its sources on one line.

use std::error::Error;
use std::fmt;

const SOURCES_MAX: usize = 16;

/// Formats `error` as `error: source: source of that`. Error messages do not repeat their source, so log
/// errors through this function.
pub fn error_chain<'a>(error: &'a (dyn Error + 'a)) -> impl fmt::Display + 'a {
    Chain(error)
}

struct Chain<'a>(&'a (dyn Error + 'a));

impl fmt::Display for Chain<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)?;
        let mut next = self.0.source();
        for _ in 0..SOURCES_MAX {
            let Some(source) = next else { break };
            write!(f, ": {source}")?;
            next = source.source();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("cannot write the log")]
    struct Outer(#[source] std::io::Error);

    #[test]
    fn appends_error_sources_in_order() {
        let error = Outer(std::io::Error::other("disk full"));
        assert_eq!(error_chain(&error).to_string(), "cannot write the log: disk full");
    }
}
