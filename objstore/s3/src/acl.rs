//! Canned ACLs. All keys belong to one owner, so an ACL only says who else may read or write.

use crate::info::{OWNER, owner};
use hyper::HeaderMap;
use s3s::dto::{AccessControlPolicy, Grant, Grantee, Permission, Type};
use s3s::{S3Error, S3Result, s3_error};

const ALL_USERS: &str = "http://acs.amazonaws.com/groups/global/AllUsers";
const AUTHENTICATED_USERS: &str = "http://acs.amazonaws.com/groups/global/AuthenticatedUsers";

/// Each variant allows everything that the one before it allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Acl {
    Private,
    AuthenticatedRead,
    PublicRead,
    /// On an object this equals `PublicRead`.
    PublicReadWrite,
}

fn unsupported() -> S3Error {
    s3_error!(NotImplemented, "The supported ACLs are private, authenticated-read, public-read and public-read-write. Use a bucket policy.")
}

impl Acl {
    /// The ACL in `x-amz-acl`.
    pub fn requested(headers: &HeaderMap) -> S3Result<Option<Self>> {
        let named = |name: &[u8]| match name {
            b"private" | b"bucket-owner-full-control" | b"bucket-owner-read" => Ok(Self::Private),
            b"authenticated-read" => Ok(Self::AuthenticatedRead),
            b"public-read" => Ok(Self::PublicRead),
            b"public-read-write" => Ok(Self::PublicReadWrite),
            b"aws-exec-read" | b"log-delivery-write" => Err(unsupported()),
            _ => Err(s3_error!(InvalidArgument, "x-amz-acl is not a canned ACL, such as private or public-read.")),
        };
        headers.get("x-amz-acl").map(|value| named(value.as_bytes())).transpose()
    }

    /// The canned ACL that has the same effect as a list of grants.
    pub fn from_policy(policy: &AccessControlPolicy) -> S3Result<Self> {
        if policy.owner.as_ref().and_then(|owner| owner.id.as_deref()).is_some_and(|id| id != OWNER) {
            return Err(s3_error!(AccessDenied, "The owner of every bucket and object is {OWNER}."));
        }
        let (mut acl, mut owner_has_control, mut everyone_writes) = (Self::Private, false, false);
        for grant in policy.grants.iter().flatten() {
            let (Some(grantee), Some(permission)) = (&grant.grantee, &grant.permission) else {
                return Err(s3_error!(MalformedACLError, "A grant needs a grantee and a permission."));
            };
            match (grantee.id.as_deref(), grantee.uri.as_deref(), permission.as_str()) {
                (Some(OWNER), None, permission) => owner_has_control |= permission == Permission::FULL_CONTROL,
                (None, Some(ALL_USERS), Permission::READ) => acl = Self::PublicRead,
                (None, Some(ALL_USERS), Permission::WRITE) => everyone_writes = true,
                (None, Some(AUTHENTICATED_USERS), Permission::READ) => acl = acl.max(Self::AuthenticatedRead),
                _ => return Err(unsupported()),
            }
        }
        if everyone_writes {
            acl = if acl == Self::PublicRead { Self::PublicReadWrite } else { return Err(unsupported()) };
        }
        if owner_has_control { Ok(acl) } else { Err(s3_error!(NotImplemented, "An ACL must grant FULL_CONTROL to the owner, {OWNER}.")) }
    }

    pub fn grants(self) -> Vec<Grant> {
        let grant = |type_, permission, user: s3s::dto::Owner, uri: Option<&str>| Grant {
            grantee: Some(Grantee {
                type_: Type::from_static(type_),
                id: user.id,
                display_name: user.display_name,
                email_address: None,
                uri: uri.map(str::to_string),
            }),
            permission: Some(Permission::from_static(permission)),
        };
        let group = match self {
            Self::Private => None,
            Self::AuthenticatedRead => Some(AUTHENTICATED_USERS),
            Self::PublicRead | Self::PublicReadWrite => Some(ALL_USERS),
        };
        let readers = group.map(|uri| grant(Type::GROUP, Permission::READ, Default::default(), Some(uri)));
        let writers = (self == Self::PublicReadWrite).then(|| grant(Type::GROUP, Permission::WRITE, Default::default(), group));
        readers.into_iter().chain(writers).chain([grant(Type::CANONICAL_USER, Permission::FULL_CONTROL, owner(), None)]).collect()
    }

    /// The default is not stored.
    pub fn stored(self) -> Option<String> {
        match self {
            Self::Private => None,
            Self::AuthenticatedRead => Some("authenticated-read".into()),
            Self::PublicRead => Some("public-read".into()),
            Self::PublicReadWrite => Some("public-read-write".into()),
        }
    }

    /// An unknown value allows nothing.
    pub fn from_stored(value: Option<&str>) -> Self {
        match value {
            Some("authenticated-read") => Self::AuthenticatedRead,
            Some("public-read") => Self::PublicRead,
            Some("public-read-write") => Self::PublicReadWrite,
            _ => Self::Private,
        }
    }
}
