//! Rows: their families, keys and records, and the transaction through which a command writes them.

pub(crate) mod clock;
pub mod dump;
pub(crate) mod fail;
pub(crate) mod families;
pub(crate) mod feature;
pub(crate) mod initialise;
pub(crate) mod keys;
pub mod kv;
pub(crate) mod level;
pub mod limits;
pub(crate) mod record;
pub(crate) mod recovered;
pub(crate) mod row_key;
pub(crate) mod schema;
pub(crate) mod tx;
