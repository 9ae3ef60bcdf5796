//! Compares the encoding of commands and responses with fixed bytes.

use std::fmt::Debug;

use clusterkit_api::text::to_hex;
use clusterkit_api::{Namespace, ServiceRequest, ServiceResponse};

/// Collects mismatches, so that a test reports all of them at once.
///
/// Expected bytes are hexadecimal and exclude the header. Spaces are ignored. Give the fields of a case
/// different values, so that the case fails if two fields are swapped.
#[derive(Debug, Default)]
pub(crate) struct Golden {
    mismatches: Vec<String>,
}

impl Golden {
    /// Checks the bytes of a command in the namespace `n`, and that they decode to the same command.
    pub(crate) fn command<C: ServiceRequest + PartialEq + Debug>(&mut self, command: &C, expect: &str) {
        let namespace = Namespace::new("n").expect("a name");
        let bytes = command.encode(&namespace);
        let decodes = C::decode(&bytes).is_ok_and(|found| found.0 == namespace && found.1 == *command);
        self.compare(command, &bytes, &format!("01 {:02x} 016e {expect}", C::SERVICE), decodes);
    }

    /// Checks the bytes of a response, and that they decode to the same response.
    pub(crate) fn response<R: ServiceResponse + PartialEq + Debug>(&mut self, response: &R, expect: &str) {
        let bytes = response.encode();
        let decodes = R::decode(&bytes).is_ok_and(|found| found == *response);
        self.compare(response, &bytes, &format!("01 {:02x} {expect}", R::SERVICE), decodes);
    }

    /// Panics if any case has failed.
    #[track_caller]
    pub(crate) fn finish(self) {
        assert!(self.mismatches.is_empty(), "the encoding has changed:\n{}", self.mismatches.join("\n"));
    }

    fn compare(&mut self, value: &dyn Debug, bytes: &[u8], expect: &str, decodes: bool) {
        let (actual, expect) = (to_hex(bytes), expect.replace(' ', ""));
        if actual != expect {
            self.mismatches.push(format!("{value:?}\n  expected {expect}\n  actual   {actual}"));
        }
        if !decodes {
            self.mismatches.push(format!("{value:?}\n  is not the result of decoding {actual}"));
        }
    }
}
