//! Derives a user's name from the claims, and decides how far the provider vouches for that name.

use crate::NameProof;

use crate::openid::claims::Claims;

/// Returns the user's name, in lower case, and how far the provider vouches for it.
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
    let is_user_name = configured_name.is_some() && claim != "email";
    let has_admitted_email = claims.email_verified() == Some(true) && email.is_some_and(is_admitted);
    // Microsoft Entra ID has user names in the form of addresses, and sends no `email_verified`. Where a provider does
    // verify addresses, a user may have chosen such a name.
    let is_trusted_address = match claims.email_verified() {
        None => is_user_name,
        Some(_) => has_admitted_email && (is_user_name || email == Some(text)),
    };
    let proof = if is_admitted(text) && is_trusted_address {
        NameProof::Verified
    } else if !domains.is_empty() && !has_admitted_email {
        NameProof::ForeignDomain
    } else if is_user_name && !text.contains('@') {
        NameProof::Verified
    } else {
        NameProof::Unverified
    };
    let name = match text.rsplit_once('@') {
        Some((person, _)) if proof == NameProof::Verified => person.to_owned(),
        // Keep the domain, so that nobody takes the account for that of a colleague. With its dots, the name would look
        // like the host of a registry.
        Some((person, domain)) => format!("{person}@{}", domain.replace('.', "-")),
        None => text.to_owned(),
    };
    (name.to_ascii_lowercase(), proof)
}

#[cfg(test)]
mod tests {
    use crate::NameProof::{ForeignDomain, Unverified, Verified};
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
            ("email", json!({ "email": "dana@b.test", "email_verified": true }), [Unverified, ForeignDomain]),
            (
                "user",
                json!({ "user": "dana@a.test", "email": "eve@b.test", "email_verified": true }),
                [Unverified, ForeignDomain],
            ),
        ] {
            let found = [Vec::new(), vec!["a.test".to_owned()]]
                .map(|domains| name_of(&claims(sent.clone()), claim, &domains).1);
            assert_eq!(found, expected, "{sent}");
        }
    }

    #[test]
    fn only_an_address_of_the_company_loses_its_domain() {
        let claims = claims(json!({ "email": "Dana@a.test", "email_verified": true }));
        assert_eq!(name_of(&claims, "email", &["a.test".to_owned()]).0, "dana");
        assert_eq!(name_of(&claims, "email", &[]).0, "dana@a-test");
    }

    #[test]
    fn userinfo_verifies_only_its_own_address() {
        for (described, expected) in [("dana@a.test", Verified), ("eve@a.test", ForeignDomain)] {
            let mut claims = claims(json!({ "email": "dana@a.test" }));
            let user = json!({ "sub": "7", "email": described, "email_verified": true });
            claims.complete(serde_json::from_value(user).unwrap()).unwrap();
            assert_eq!(name_of(&claims, "email", &["a.test".to_owned()]).1, expected);
        }
    }
}
