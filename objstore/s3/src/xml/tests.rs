//! Documents that the check of XML bodies accepts, rewrites or refuses.

use super::{parse, plain};
use s3s::dto::{Delete, VersioningConfiguration};

fn refusal(document: &str) -> String {
    plain(document.as_bytes()).expect_err(document).message().unwrap().into()
}

fn expiration(content: &str) -> String {
    format!("<LifecycleConfiguration><Rule><Expiration>{content}</Expiration></Rule></LifecycleConfiguration>")
}

#[test]
fn a_value_of_the_wrong_type_is_refused_by_name() {
    for days in ["3,650", "1 000", "1e3", "1.5", "0x10", "7d", "", "٣", "2147483648", "3<![CDATA[,]]>650", "3&#44;650"] {
        assert!(refusal(&expiration(&format!("<Days>{days}</Days>"))).starts_with("Days must be a whole number of at most 2147483647"));
    }
    for date in ["2030-01-01", "2030-02-30T00:00:00Z", "2030-01-01T00:00:00Zx", ""] {
        assert!(refusal(&expiration(&format!("<Date>{date}</Date>"))).starts_with("Date must be a date"));
    }
    assert!(refusal("<Delete><Quiet>yes</Quiet></Delete>").starts_with("Quiet must be true or false"));
}

#[test]
fn a_number_keeps_its_value_in_every_spelling() {
    for days in ["3650", "\n 3650\t", "+03650", "3<![CDATA[65]]>0", "3<!-- ten years -->650", "&#51;650"] {
        assert_eq!(plain(expiration(&format!("<Days>{days}</Days>")).as_bytes()).unwrap(), expiration("<Days>3650</Days>"));
    }
}

#[test]
fn text_keeps_every_character() {
    for (written, meant) in [
        ("R<![CDATA[&]]>D.txt", "R&D.txt"),
        ("<![CDATA[<a>&amp;]]]]><![CDATA[>]]>", "<a>&amp;]]>"),
        (" a\r\n&#13;&amp;lt;&#x1F600; ", " a\r\n\r&lt;\u{1F600} "),
        ("a\u{1}b", "a\u{1}b"),
    ] {
        let delete: Delete = parse(format!("\u{feff}<Delete><Object><Key>{written}</Key></Object></Delete>\n").as_bytes()).unwrap();
        assert_eq!(delete.objects[0].key, meant);
    }
}

#[test]
fn whatever_would_be_dropped_is_refused() {
    for (document, reason) in [
        ("<Retention><mode>GOVERNANCE</mode></Retention>", "mode is not an element of Retention"),
        ("<Retention><Days>1</Days></Retention>", "Days is not an element of Retention"),
        ("<Tagging><TagSet><tag/></TagSet></Tagging>", "tag is not an element of TagSet"),
        ("<Delete><Object><Key>a<b/></Key></Object></Delete>", "b is not an element of Key"),
        ("<Delete><Object>a</Object></Delete>", "Object holds elements"),
        ("<Delete><Object VersionId=\"1\"/></Delete>", "VersionId is not an attribute of Object"),
        ("<Delete/><Delete/>", "second root"),
        ("<Delete/>a", "outside"),
        ("<Delete>", "malformed"),
        ("<!DOCTYPE a><Delete/>", "DOCTYPE"),
        ("<Delete><Object><Key>&nbsp;</Key></Object></Delete>", "&nbsp;"),
        ("<?xml version=\"1.0\" encoding=\"ISO-8859-1\"?><Delete><Object><Key>ü</Key></Object></Delete>", "encoding"),
    ] {
        assert!(refusal(document).contains(reason), "{document}: {}", refusal(document));
    }
}

#[test]
fn the_extensions_of_other_servers_are_left_out() {
    let document = "<VersioningConfiguration><ExcludedPrefixes><Status>a</Status></ExcludedPrefixes><Status>Enabled</Status>\
                    </VersioningConfiguration>";
    assert_eq!(parse::<VersioningConfiguration>(document.as_bytes()).unwrap().status.unwrap().as_str(), "Enabled");
}
