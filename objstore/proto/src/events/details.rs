//! What an event tells about its request and its object.
//!
//! Format level 6 stored only a [`Cause`] in this place. Details without a user agent and headers keep that encoding.

use super::Cause;
use crate::caller::Caller;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Encoded", into = "Encoded")]
pub struct Details {
    pub cause: Cause,
    /// Empty unless an S3 request has made the change.
    pub user_agent: String,
    /// The stored headers of the object that the name now leads to. They include its tags, on which a reader's rights may depend.
    pub headers: Vec<(String, String)>,
    /// From format level 10 on.
    pub caller: Option<Caller>,
}

#[derive(Serialize, Deserialize)]
enum Encoded {
    Plain,
    Form,
    Copy,
    Upload,
    Expiry,
    Detailed { cause: Cause, user_agent: String, headers: Vec<(String, String)> },
    WithCaller { cause: Cause, user_agent: String, headers: Vec<(String, String)>, caller: Caller },
}

impl From<Encoded> for Details {
    fn from(encoded: Encoded) -> Self {
        let cause = match encoded {
            Encoded::Plain => Cause::Plain,
            Encoded::Form => Cause::Form,
            Encoded::Copy => Cause::Copy,
            Encoded::Upload => Cause::Upload,
            Encoded::Expiry => Cause::Expiry,
            Encoded::Detailed { cause, user_agent, headers } => return Details { cause, user_agent, headers, caller: None },
            Encoded::WithCaller { cause, user_agent, headers, caller } => {
                return Details { cause, user_agent, headers, caller: Some(caller) };
            }
        };
        Details { cause, ..Details::default() }
    }
}

impl From<Details> for Encoded {
    fn from(Details { cause, user_agent, headers, caller }: Details) -> Self {
        if let Some(caller) = caller {
            return Encoded::WithCaller { cause, user_agent, headers, caller };
        }
        match cause {
            _ if !user_agent.is_empty() || !headers.is_empty() => Encoded::Detailed { cause, user_agent, headers },
            Cause::Plain => Encoded::Plain,
            Cause::Form => Encoded::Form,
            Cause::Copy => Encoded::Copy,
            Cause::Upload => Encoded::Upload,
            Cause::Expiry => Encoded::Expiry,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bare_cause_keeps_its_released_bytes() {
        for cause in [Cause::Plain, Cause::Form, Cause::Copy, Cause::Upload, Cause::Expiry] {
            let details = Details { cause, ..Details::default() };
            let released = postcard::to_vec(&cause).unwrap();
            assert_eq!(postcard::to_vec(&details).unwrap(), released);
            assert_eq!(postcard::from_bytes(&released), Ok(details));
        }
    }
}
