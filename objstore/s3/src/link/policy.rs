//! The policy of a link. It is also the key's boundary, so neither an ACL nor a bucket's policy gives the key anything more.

use crate::policy::identity;
use holdfast_objstore_proto::access::{Dialect, KeyPolicy, SharedFolder};
use serde_json::{Value, json};

/// An error is the reason, for the user.
pub fn link_policy(shared: &SharedFolder, allows_uploads: bool) -> Result<KeyPolicy, String> {
    let prefix = escaped(&shared.prefix);
    let bucket = format!("arn:aws:s3:::{}", escaped(&shared.bucket_name));
    let folder = format!("{bucket}/{prefix}");
    let files = format!("{folder}*");

    let mut listing = json!({ "Effect": "Allow", "Action": "s3:ListBucket", "Resource": bucket });
    // A listing of the whole bucket may have no prefix at all.
    if !prefix.is_empty() {
        listing["Condition"] = json!({ "StringLike": { "s3:prefix": format!("{prefix}*") } });
    }
    let mut statements = vec![
        listing,
        json!({ "Effect": "Allow", "Action": "s3:GetObject", "Resource": files }),
        json!({ "Effect": "Deny", "Action": "s3:ListAllMyBuckets", "Resource": "*" }),
    ];
    if allows_uploads {
        statements.extend(uploads(&folder));
    }

    let document = json!({ "Version": "2012-10-17", "Statement": statements }).to_string();
    let policy = KeyPolicy { dialect: Dialect::Aws, boundary: Some(document.clone()), document };
    identity::check(&policy).map(|()| policy)
}

fn uploads(folder: &str) -> [Value; 5] {
    let deny_if = |condition: Value| json!({ "Effect": "Deny", "Action": "s3:PutObject", "Resource": "*", "Condition": condition });
    let actions = ["s3:PutObject", "s3:AbortMultipartUpload", "s3:ListMultipartUploadParts"];
    [
        json!({ "Effect": "Allow", "Action": actions, "Resource": format!("{folder}*") }),
        // The commit itself checks `If-None-Match: *`, so no race replaces a file.
        deny_if(json!({ "Bool": { "s3:ObjectCreationOperation": "true" }, "Null": { "s3:if-none-match": "true" } })),
        deny_if(json!({ "Null": { "s3:x-amz-acl": "false" } })),
        deny_if(json!({ "Null": { "s3:x-amz-copy-source": "false" } })),
        // Such a key would turn an existing directory into an object.
        json!({ "Effect": "Deny", "Action": "s3:PutObject", "Resource": [folder, format!("{folder}*/")] }),
    ]
}

/// A pattern that matches only this text.
fn escaped(text: &str) -> String {
    text.chars().map(|c| if matches!(c, '*' | '?' | '$') { format!("${{{c}}}") } else { c.to_string() }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::context::{self, Context};
    use crate::policy::{Action, Policy, Sender, Verdict};
    use holdfast_objstore_proto::BucketId;

    const PIECES: [&str; 12] = ["a", "A", "*", "?", "$", "${aws:username}", "${*}", "{", "\"", "\\", " \n", "ü"];

    fn policy_of(prefix: &str) -> Policy {
        let folder = SharedFolder { bucket: BucketId(1), bucket_name: "lab".into(), prefix: prefix.into(), directory: None };
        let stored = link_policy(&folder, true).unwrap();
        assert_eq!(stored.boundary.as_ref(), Some(&stored.document));
        Policy::parse_identity(&stored.document, stored.dialect).unwrap()
    }

    #[test]
    fn a_folder_of_any_name_covers_itself_and_no_other() {
        let pairs = PIECES.iter().flat_map(|first| PIECES.iter().map(move |second| format!("{first}{second}")));
        let names = Vec::from_iter(pairs.chain(PIECES.map(String::from)));
        let sender = Sender { access_key: Some("a"), is_root: false };
        for shared in &names {
            let policy = policy_of(&format!("{shared}/"));
            for other in &names {
                let mut facts = Context::default();
                facts.add(context::USER_NAME, "a");
                facts.add(context::PREFIX, format!("{other}/"));

                let file = format!("lab/{other}/file");
                let asked = [(Action::ListBucket, "lab"), (Action::GetObject, file.as_str()), (Action::PutObject, file.as_str())];
                let allowed = asked.map(|(action, resource)| policy.evaluate(sender, action, resource, &facts) == Verdict::AllowsEveryone);
                assert_eq!(allowed, [shared == other; 3], "{shared:?} and {other:?}");
            }
        }
    }
}
