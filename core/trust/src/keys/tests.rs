//! Keys that OpenSSL 3.0 and cosign wrote. Their password is `secret`.

use super::*;

macro_rules! file {
    ($name:literal) => {
        &include_bytes!(concat!("../../fixtures/keys/", $name))[..]
    };
}

fn to_der(pem: &[u8]) -> Vec<u8> {
    pem_blocks(&decode_text(pem).unwrap()).unwrap().pop().unwrap().bytes
}

#[test]
fn private_keys_match_their_public_keys_in_pem_and_der() {
    for (private, public, kind) in [
        (file!("rsa.key"), file!("rsa.pub"), KeyKind::Rsa { bits: 2048 }),
        (file!("rsa-pkcs1.key"), file!("rsa-pkcs1.pub"), KeyKind::Rsa { bits: 2048 }),
        (file!("p256.key"), file!("p256.pub"), KeyKind::P256),
        (file!("p256.key"), file!("p256.crt"), KeyKind::P256),
        (file!("p384.key"), file!("p384.pub"), KeyKind::P384),
        (file!("p521.key"), file!("p521.pub"), KeyKind::P521),
        (file!("ed25519.key"), file!("ed25519.pub"), KeyKind::Ed25519),
    ] {
        let key = PublicKey::parse(public).unwrap();
        assert_eq!(key.kind(), kind);
        assert_eq!(PublicKey::parse(&to_der(public)).unwrap(), key);
        assert_eq!(PrivateKey::parse(private, None).unwrap().public_key(), &key);
        assert_eq!(PrivateKey::parse(&to_der(private), None).unwrap().public_key(), &key);
    }
}

#[test]
fn protected_keys_need_the_right_password() {
    let public = PublicKey::parse(file!("p256.pub")).unwrap();
    let der = to_der(file!("p256-aes.key"));
    for file in [
        file!("p256-aes.key"),
        file!("p256-des3.key"),
        file!("p256-scrypt.key"),
        file!("p256-traditional.key"),
        &der,
    ] {
        assert_eq!(PrivateKey::parse(file, Some(b"secret")).unwrap().public_key(), &public);
        assert_eq!(PrivateKey::parse(file, Some(b"wrong")).unwrap_err(), KeyError::WrongPassword);
        assert_eq!(PrivateKey::parse(file, None).unwrap_err(), KeyError::PasswordNeeded);
    }
}

#[test]
fn files_from_other_editors_give_the_same_key() {
    let pem = decode_text(file!("p256.pub")).unwrap();
    let utf16 =
        |text: &str, unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect::<Vec<u8>>();
    for file in [
        format!("\u{feff}{pem}").into_bytes(),
        pem.replace('\n', "\r\n").into_bytes(),
        pem.replace('\n', " ").into_bytes(),
        format!("Our key:\n\n  {}\nRegards", pem.replace('\n', " \n  ")).into_bytes(),
        utf16(&format!("\u{feff}{pem}"), u16::to_le_bytes),
        utf16(&format!("\u{feff}{pem}"), u16::to_be_bytes),
    ] {
        assert_eq!(PublicKey::parse(&file), PublicKey::parse(pem.as_bytes()));
    }
}

#[test]
fn the_wrong_file_is_refused_with_what_it_holds() {
    let two = [file!("p256.pub"), file!("rsa.pub")].concat();
    for (file, cause) in [
        (file!("p256.key"), "holds a private key"),
        (file!("rsa-1024.pub"), "1024 bits"),
        (&file!("p256.pub")[..90], "cut off"),
        (&two, "2 public keys"),
        (b" \n", "is empty"),
        (b"ssh-ed25519 AAAA", "SSH key"),
        (b"-\0-\0-\0", "save it as UTF-8"),
        (b"hello", "holds no public key"),
    ] {
        let message = PublicKey::parse(file).unwrap_err().to_string();
        assert!(message.contains(cause), "{message}");
    }
    assert!(
        PrivateKey::parse(file!("p256.crt"), None).unwrap_err().to_string().contains("holds a certificate")
    );
}

#[test]
fn a_key_of_cosign_is_decrypted() {
    let key = PrivateKey::parse(file!("cosign.key"), Some(b"secret")).unwrap();
    assert_eq!(key.public_key(), &PublicKey::parse(file!("cosign.pub")).unwrap());
    assert_eq!(PrivateKey::parse(file!("cosign.key"), Some(b"wrong")).unwrap_err(), KeyError::WrongPassword);
}
