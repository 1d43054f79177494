//! Lists that must not be trusted, and files that were changed after they were encrypted.

use jiff::{SignedDuration, Timestamp};

use super::*;

fn now() -> Timestamp {
    "2026-01-01T00:00:00Z".parse().unwrap()
}

fn item(name: &str) -> Item {
    Item {
        name: name.to_owned(),
        hash: "00".to_owned(),
        sha256: "00".to_owned(),
        size: 1,
        method: Method::None,
        created: now().to_string(),
        expired: NEVER_EXPIRES.to_owned(),
    }
}

#[test]
fn changed_old_and_foreign_lists_are_refused() {
    let key = NamespaceKey::generate().unwrap();
    let key = NamespaceKey::read(&key.secret()).unwrap();
    let mut meta = Meta::default();
    meta.put(item("linux/amd64/a"), now());
    let (old, old_signature) = (meta.encode(), key.sign(&meta.encode()).unwrap());
    // The clock went back.
    meta.put(item("linux/amd64/b"), now() - SignedDuration::from_hours(1));
    let (new, signature) = (meta.encode(), key.sign(&meta.encode()).unwrap());
    let read = verify(&new, &signature, &key.public(), None).unwrap();
    assert_eq!(read, meta);
    assert!(verify(&new, &signature, &key.public(), Some(&read.updated)).is_ok());
    let rollback = verify(&old, &old_signature, &key.public(), Some(&read.updated));
    assert!(matches!(rollback, Err(MetaError::Rollback { .. })));
    assert_eq!(verify(&new, &old_signature, &key.public(), None), Err(MetaError::Signature));
    let other = NamespaceKey::generate().unwrap().public();
    assert_eq!(verify(&new, &signature, &other, None), Err(MetaError::Signature));
    assert!(read.item("linux/amd64/a").is_ok());
    assert!(matches!(read.item("linux/amd64/c"), Err(MetaError::Unknown(_))));
}

#[test]
fn a_file_with_the_expiry_of_an_earlier_release_stays_good() {
    let old = Item { expired: "2020-01-01T00:00:00Z".to_owned(), ..item("linux/amd64/a") };
    let mut meta = Meta { items: vec![old.clone()], ..Meta::default() };
    assert_eq!(meta.item(&old.name), Ok(&old));
    // Older clients compare the time with their clock.
    meta.put(item("linux/amd64/b"), now());
    let expired: Timestamp = meta.item(&old.name).unwrap().expired.parse().unwrap();
    assert!(expired > now() + SignedDuration::from_hours(1_000 * 365 * 24));
}

fn encrypt(key: &NamespaceKey, content: &[u8]) -> Vec<u8> {
    let mut encryptor = Encryptor::new(key, [9; 32]).unwrap();
    let mut encrypted: Vec<u8> =
        content.chunks(10_007).flat_map(|piece| encryptor.update(piece).unwrap()).collect();
    encrypted.extend(encryptor.finish().unwrap());
    encrypted
}

fn decrypt(key: &NamespaceKey, encrypted: &[u8]) -> Result<Vec<u8>, EncryptError> {
    let mut decryptor = Decryptor::new(std::slice::from_ref(key))?;
    let mut content = Vec::new();
    for piece in encrypted.chunks(9_973) {
        content.extend(decryptor.update(piece)?);
    }
    content.extend(decryptor.finish()?);
    Ok(content)
}

#[test]
fn files_of_any_size_are_encrypted_and_changes_noticed() {
    let key = NamespaceKey::generate().unwrap();
    for size in [0, 1, 245, 65_536, 65_537, 200_000] {
        let content: Vec<u8> = (0..size).map(|at: u32| (at % 251) as u8).collect();
        let encrypted = encrypt(&key, &content);
        assert_eq!(decrypted_size(encrypted.len() as u64), u64::from(size), "{size}");
        assert!(size < 200 || !encrypted.windows(100).any(|part| part == &content[..100]));
        assert_eq!(decrypt(&key, &encrypted).unwrap(), content, "{size}");
        // Without its last frame, with a changed byte, and with another key.
        let frame = 65_536 + 16;
        if encrypted.len() > frame + 300 {
            assert_eq!(decrypt(&key, &encrypted[..282 + frame]), Err(EncryptError::Damaged));
        }
        let mut changed = encrypted.clone();
        *changed.last_mut().unwrap() ^= 1;
        assert_eq!(decrypt(&key, &changed), Err(EncryptError::Damaged));
    }
    let other = NamespaceKey::generate().unwrap();
    assert_eq!(decrypt(&other, &encrypt(&key, b"secret")), Err(EncryptError::Damaged));
}
