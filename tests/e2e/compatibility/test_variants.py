"""Postcard stores a variant as its position, so an insertion or a removal changes the meaning of stored data."""
from cluster import REPO
from support.releases import variants

PINNED = "tests/fixtures/variants.txt"


def test_every_stored_variant_keeps_its_number():
    pinned, found = set((REPO / PINNED).read_text().splitlines()), variants.observe(REPO)

    assert sorted(pinned - set(found)) == [], "append new variants, and leave a placeholder for an unused one"
    assert not (new := [line for line in found if line not in pinned]), "\n".join([f"add these lines to {PINNED}:", *new])


def test_variants_are_counted_as_the_compiler_counts_them():
    source = """
        #[derive(Clone, serde::Serialize, Deserialize)]
        /// A comment with a } and an Enum.
        #[serde(rename_all = "lowercase")]
        pub(crate) enum Stored<T: Clone> {
            #[error("a ) in a Text")]
            Unit,
            Tuple(Vec<[Inner; 2]>), // Another
            Fields { name: Name },
        }
        #[derive(Clone)]
        enum NeverStored { A }
    """
    assert list(variants.in_source(source)) == ["Stored 0 Unit", "Stored 1 Tuple", "Stored 2 Fields"]
