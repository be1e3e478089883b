//! The rules of generations, and the forms of the key file.

use super::*;
use holdfast_objstore_base::rng::Rng;

const CLUSTER: u128 = u128::MAX - 7;

fn root(secret: &str) -> Credentials {
    Credentials { access_key: "root".into(), secret_key: secret.into() }
}

fn founder() -> NodeFile {
    let authority = Authority::generate(CLUSTER).unwrap();
    let identity = authority.identity(Peer::Node(NodeId::FOUNDER)).unwrap();
    NodeFile {
        host: "a".into(),
        identity,
        authority: Some(authority),
        sealing: SealingKeys::generate(),
        keys: root("a secret"),
        removed: false,
    }
}

fn stored(node: &NodeFile) -> NodeFile {
    files::decode(&files::encode(node).unwrap()).unwrap()
}

/// Three nodes make files and take any of them, in any order. Each also seals values.
#[test]
fn no_order_of_files_loses_a_key_or_lowers_a_generation() {
    for seed in 0..20 {
        let mut rng = Rng::new(seed);
        let mut nodes = vec![founder(); 3];
        let mut values: Vec<Vec<Vec<u8>>> = vec![Vec::new(); 3];
        let mut made = vec![KeyFile::after(CLUSTER, Some(&nodes[0].sealing)).unwrap()];
        for _ in 0..30 {
            let at = rng.below(3) as usize;
            let before = nodes[at].clone();
            values[at].push(before.sealing.current.seal(b"value"));
            if rng.below(3) == 0 {
                made.push(KeyFile::after(CLUSTER, Some(&before.sealing)).unwrap());
            }

            let file = KeyFile::parse(&files::encode(&made[rng.below(made.len() as u64) as usize]).unwrap()).unwrap();
            let is_newer = file.sealing.generation > before.sealing.generation;
            let is_installed = file.sealing.current == before.sealing.current;
            let applied = file.apply(before.clone());
            assert_eq!(applied.is_ok(), is_newer || is_installed, "seed {seed}");
            let after = stored(&applied.unwrap_or(before.clone()));

            assert_eq!(after.sealing.generation, before.sealing.generation.max(file.sealing.generation), "seed {seed}");
            assert_eq!(after.identity.key.der() != before.identity.key.der(), is_newer, "seed {seed}");
            assert!(values[at].iter().all(|sealed| after.sealing.open_stored(sealed).is_some()), "seed {seed}");
            if is_newer {
                assert!(values[at].iter().all(|sealed| after.sealing.needs_retired(sealed)), "seed {seed}");
                assert!(before.sealing.open_stored(&after.sealing.current.seal(b"new")).is_none(), "seed {seed}");
                assert_eq!(after.identity.ca, file.authority.certificate);
            }
            nodes[at] = after;
        }
    }
}

#[test]
fn only_the_former_root_key_is_sealed_with_a_retired_key() {
    let node = founder();
    let rotated = stored(&KeyFile::after(CLUSTER, Some(&node.sealing)).unwrap().apply(node).unwrap());
    assert!(*rotated.sealing.for_root(&root("a secret")) == rotated.sealing.retired[0]);
    assert!(*rotated.sealing.for_root(&root("a new secret")) == rotated.sealing.current);
}

#[test]
fn the_first_generation_keeps_its_released_encoding() {
    let keys = SealingKeys::generate();
    assert_eq!(files::encode(&keys).unwrap(), files::encode(&keys.current).unwrap());
}

#[test]
fn the_file_survives_editors_and_terminals_but_no_damage() {
    let file = KeyFile::after(CLUSTER, None).unwrap();
    let text = String::from_utf8(files::encode(&file).unwrap()).unwrap();
    let wrapped = Vec::from_iter(text.as_bytes().chunks(80).map(|line| String::from_utf8_lossy(line))).join("\r\n  ");
    let utf16 = Vec::from_iter(format!("\u{FEFF}{text}\r\n").encode_utf16().flat_map(u16::to_le_bytes));
    let decorated = [format!("{text}\n"), format!("\u{FEFF}{text}"), format!("# new keys\n{text}\nConnection closed.\n"), wrapped];
    for bytes in decorated.map(String::into_bytes).into_iter().chain([utf16]) {
        assert!(KeyFile::parse(&bytes).unwrap().sealing.current == file.sealing.current);
    }

    let damaged = [String::new(), text[..text.len() - 1].into(), text.replace(":2,", ":3,"), format!("{text}\n{text}")];
    assert!(damaged.iter().all(|text| KeyFile::parse(text.as_bytes()).is_err()));
}

#[test]
fn the_identity_of_a_node_is_a_key_file_once_it_is_rotated() {
    let node = founder();
    assert!(KeyFile::parse(&files::encode(&node).unwrap()).is_err());

    let rotated = KeyFile::after(CLUSTER, Some(&node.sealing)).unwrap().apply(node).unwrap();
    assert!(KeyFile::parse(&files::encode(&rotated).unwrap()).unwrap().sealing.current == rotated.sealing.current);
}

#[test]
fn a_ca_with_another_key_is_refused() {
    let mut file = KeyFile::after(CLUSTER, None).unwrap();
    file.check_authority().unwrap();
    file.authority.key = Authority::generate(CLUSTER).unwrap().key;
    assert!(file.check_authority().is_err());
}

#[test]
fn the_last_generation_fits_on_a_block_device() {
    let mut node = founder();
    while let Ok(file) = KeyFile::after(CLUSTER, Some(&node.sealing)) {
        node.sealing = file.sealing;
    }
    assert_eq!(node.sealing.generation, ROTATIONS_MAX + 1);
    assert!(files::encode(&node).unwrap().len() < 44 << 10);
}
