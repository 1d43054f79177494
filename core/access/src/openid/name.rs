//! Derives a user's name from the claims, and decides how far the provider vouches for that name.

use crate::NameProof;

use crate::openid::claims::Claims;

/// Returns the user's name, in lower case and without a domain, and how far the provider vouches for it.
///
/// The name is taken from the claim called `claim`, or else from the email address, or else from the full name.
/// `domains` are the email domains that the operator admits; an empty list admits all.
pub(crate) fn name_of(claims: &Claims, claim: &str, domains: &[String]) -> (String, NameProof) {
    let configured_name = claims.text(claim);
    let email = claims.text("email");
    let text = configured_name.or(email).or(claims.text("name")).unwrap_or_default();
    let is_admitted = |address: &str| {
        address
            .rsplit_once('@')
            .is_some_and(|(_, domain)| domains.iter().any(|admitted| admitted.eq_ignore_ascii_case(domain)))
    };
    let is_email = email.is_some_and(|email| email.eq_ignore_ascii_case(text));
    let verified = if is_email { claims.email_verified() } else { None };
    // Trust a user name without `email_verified`, because Microsoft Entra ID has user names in the form of email
    // addresses and does not send that claim.
    let is_user_name = configured_name.is_some() && claim != "email";
    let has_admitted_email = claims.email_verified() == Some(true) && email.is_some_and(is_admitted);
    // The first case that applies decides. A trusted address in an admitted domain is verified. Other users are refused
    // if the operator lists domains and they have no verified address in them. A plain user name is verified. A
    // verified address in an unlisted domain counts only if it comes from the configured claim.
    let proof = if is_admitted(text) && verified.unwrap_or(is_user_name) {
        NameProof::Verified
    } else if !domains.is_empty() && !has_admitted_email {
        NameProof::ForeignDomain
    } else if is_user_name && !text.contains('@') {
        NameProof::Verified
    } else if configured_name.is_some() && verified == Some(true) {
        NameProof::AnyDomain
    } else {
        NameProof::Unverified
    };
    let without_domain = text.rsplit_once('@').map_or(text, |(person, _)| person);
    (without_domain.to_ascii_lowercase(), proof)
}

#[cfg(test)]
mod tests {
    use crate::NameProof::{AnyDomain, ForeignDomain, Unverified, Verified};
    use serde_json::{Value, json};

    use super::*;

    fn claims(mut others: Value) -> Claims {
        for (name, value) in
            [("iss", json!("i")), ("sub", json!("7")), ("aud", json!("a")), ("exp", json!(1))]
        {
            others[name] = value;
        }
        serde_json::from_value(others).unwrap()
    }

    #[test]
    fn only_user_names_and_verified_addresses_prove_a_name() {
        // The proof without domains, and with the domain `a.test`.
        for (claim, sent, expected) in [
            ("user", json!({ "user": "Dana" }), [Verified, ForeignDomain]),
            (
                "user",
                json!({ "user": "dana", "email": "d@a.test", "email_verified": true }),
                [Verified, Verified],
            ),
            ("user", json!({ "user": "dana@A.test" }), [Unverified, Verified]),
            (
                "user",
                json!({ "user": "dana@b.test", "email": "x@a.test", "email_verified": true }),
                [Unverified, Unverified],
            ),
            (
                "user",
                json!({ "user": "dana@a.test", "email": "dana@a.test", "email_verified": false }),
                [Unverified, ForeignDomain],
            ),
            ("user", json!({ "email": "dana@a.test", "email_verified": "true" }), [Unverified, Verified]),
            ("user", json!({ "name": "dana@a.test" }), [Unverified, ForeignDomain]),
            ("email", json!({ "email": "dana@a.test" }), [Unverified, ForeignDomain]),
            ("email", json!({ "email": "dana" }), [Unverified, ForeignDomain]),
            ("email", json!({ "email": "dana@b.test", "email_verified": true }), [AnyDomain, ForeignDomain]),
        ] {
            let found = [Vec::new(), vec!["a.test".to_owned()]]
                .map(|domains| name_of(&claims(sent.clone()), claim, &domains));
            assert_eq!(found, expected.map(|proof| ("dana".to_owned(), proof)), "{sent}");
        }
    }

    #[test]
    fn userinfo_verifies_only_its_own_address() {
        for (described, expected) in [("dana@a.test", AnyDomain), ("eve@a.test", Unverified)] {
            let mut claims = claims(json!({ "email": "dana@a.test" }));
            let user = json!({ "sub": "7", "email": described, "email_verified": true });
            claims.complete(serde_json::from_value(user).unwrap()).unwrap();
            assert_eq!(name_of(&claims, "email", &[]), ("dana".to_owned(), expected));
        }
    }
}
