//! Commands on names in a tree, as POSIX has them. Permissions are the kernel's job; what is checked here is structure.

mod create;
mod links;
mod rename;
mod set_attr;

pub(crate) use create::{create, create_unnamed};
pub(crate) use links::{link, rmdir, unlink};
pub(crate) use rename::{is_within, rename, rename_with_whiteout};
pub(crate) use set_attr::set_attr;
