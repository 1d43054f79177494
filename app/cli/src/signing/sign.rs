//! `dockless sign`: signs an image for cosign and notation. The key never leaves this process.

use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use dockless_config::failure::{Exit, Failure};
use dockless_config::read_key_file;
use dockless_oci::target::{Target, without_host};
use dockless_oci::{Descriptor, Digest, Reference, RepositoryName, media_type};
use dockless_runtime::disk::RealDisk;
use dockless_runtime::{Runtime, decode_text};
use dockless_trust::keys::{Certificate, KeyError, PrivateKey};
use dockless_trust::signatures::{self, Artifact, Format, Signer};
use serde_json::json;

use crate::admin_client::{AdminClient, missing};
use crate::terminal::output;
use crate::{NodeArgs, config};

/// `dockless sign IMAGE --key FILE`.
#[derive(Args)]
#[command(after_help = "\
Writes a signature for cosign 2, one for cosign 3 and one for notation. The
signature of an index covers all its platforms.

  openssl ecparam -name prime256v1 -genkey -out release.key
  dockless sign you/app:1 --key release.key
  dockless sign --key release.key --print-certificate > release.crt   for notation")]
pub(crate) struct Sign {
    /// REPOSITORY:TAG or REPOSITORY@DIGEST. A HOST:PORT/ before it becomes part of the signed name; with a tag, it must
    /// be an address of the node
    #[arg(required_unless_present = "print_certificate")]
    image: Option<String>,
    /// The private key, as openssl or `cosign generate-key-pair` writes it
    #[arg(long, value_name = "FILE")]
    key: PathBuf,
    /// A file with the password of the key (also COSIGN_PASSWORD)
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// The certificate of the key with its chain, for notation. If not given, a self-signed one is derived from the key
    #[arg(long, value_name = "FILE")]
    certificate: Option<PathBuf>,
    /// Write only these formats
    #[arg(long, value_delimiter = ',')]
    format: Vec<Writable>,
    /// Print the certificate that notation must trust, and sign nothing
    #[arg(long, conflicts_with_all = ["image", "format", "json"])]
    print_certificate: bool,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Writable {
    /// For cosign 2, podman and skopeo
    CosignTag,
    /// For cosign 3
    CosignBundle,
    /// For notation
    Notation,
}

impl Sign {
    /// Makes all signatures before it stores the first.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let now = (Runtime::real().clock.unix_ms() / 1000).cast_signed();
        let signer = self.signer(now)?;
        let Some(written) = &self.image else {
            let missing = || Failure::usage("no certificate can be derived from a key of this kind");
            return output::text(&signer.root_certificate().ok_or_else(missing)?);
        };
        let target: Target = written.parse()?;
        let mut client = self.node.connect().await?;
        let (repository, image) = (&target.repository, find_image(&mut client, &target).await?);
        let host = written.strip_suffix(without_host(written)).unwrap_or_default();
        // A signature names the image as the user does, so without a port that was only added for finding it.
        let is_typed = std::env::args_os().any(|word| word == written.as_str());
        let host = host
            .rsplit_once(':')
            .filter(|_| !is_typed)
            .map_or_else(|| host.to_owned(), |(name, _)| format!("{name}/"));
        let mut artifacts = Vec::new();
        for (choice, format) in [
            (Writable::CosignTag, Format::CosignTag),
            (Writable::CosignBundle, Format::CosignBundle),
            (Writable::Notation, Format::Notation),
        ] {
            let is_asked_for = self.format.contains(&choice);
            if !is_asked_for && !self.format.is_empty() {
                continue;
            }
            match signer.sign(format, &format!("{host}{repository}"), &image, now) {
                Ok(artifact) => artifacts.push((format, artifact)),
                Err(cause) if is_asked_for || self.certificate.is_some() => {
                    return Err(Failure::usage(format!("cannot write a {format} signature: {cause}")));
                }
                Err(cause) => output::note(&format!("no {format} signature is written: {cause}")),
            }
        }
        for (format, artifact) in &artifacts {
            store(&mut client, repository, &image.digest, *format, artifact).await?;
        }
        let formats: Vec<_> = artifacts.iter().map(|(format, _)| format.to_string()).collect();
        if self.node.json {
            let signer = signer.name();
            return output::json(
                &json!({"repository": repository, "digest": image.digest, "signer": signer, "formats": formats}),
            );
        }
        output::line(&format!(
            "signed {repository}@{} with {} ({})",
            image.digest,
            signer.name(),
            formats.join(", ")
        ))
    }

    fn signer(&self, now: i64) -> Result<Signer, Failure> {
        let read =
            |path: &Path| read_key_file(&RealDisk, path).map_err(|error| Failure::usage(error.to_string()));
        let invalid = |path: &Path, error: KeyError| {
            let failure = Failure::usage(format!("`{}` {error}", path.display()));
            match error {
                KeyError::PasswordNeeded => {
                    failure.hint("give it with `--password-file FILE` or COSIGN_PASSWORD")
                }
                _ => failure,
            }
        };
        let password = match &self.password_file {
            Some(path) => {
                let text = decode_text(&read(path)?).map_err(|error| invalid(path, error.into()))?;
                Some(text.trim_end_matches(['\r', '\n']).to_owned())
            }
            None => config::environment()?
                .into_iter()
                .find(|(name, _)| name == "COSIGN_PASSWORD")
                .map(|pair| pair.1),
        };
        let key = PrivateKey::parse(&read(&self.key)?, password.as_deref().map(str::as_bytes));
        let key = key.map_err(|error| invalid(&self.key, error))?;
        let Some(path) = &self.certificate else {
            return Signer::new(key, Vec::new(), now).map_err(|error| Failure::usage(error.to_string()));
        };
        let chain = Certificate::parse_all(&read(path)?).map_err(|error| invalid(path, error))?;
        Signer::new(key, chain, now).map_err(|cause| Failure::usage(format!("`{}`: {cause}", path.display())))
    }
}

/// The manifest of an image, also of one that the trust policy refuses. A repository alone stands for `latest`.
pub(super) async fn find_image(client: &mut AdminClient, target: &Target) -> Result<Descriptor, Failure> {
    client.skip_trust_policy();
    let reference = target.reference.as_ref().map_or("latest", Reference::as_str);
    let Some(found) = client.manifest(&target.repository, reference).await? else {
        let failure =
            Failure { exit: Exit::NotFound, message: format!("there is no image `{target}`"), hint: None };
        return Err(missing::explain(client, target, failure).await);
    };
    let is_intact = Digest::of(found.digest.algorithm(), &found.bytes) == found.digest
        && !matches!(&target.reference, Some(Reference::Digest(wanted)) if *wanted != found.digest);
    if !is_intact {
        return Err(Failure::failed(format!(
            "the node sent a manifest for `{target}` that does not match its digest"
        )));
    }
    Ok(Descriptor::new(found.media_type, found.digest, found.bytes.len() as u64))
}

async fn store(
    client: &mut AdminClient,
    repository: &RepositoryName,
    image: &Digest,
    format: Format,
    artifact: &Artifact,
) -> Result<(), Failure> {
    let mut manifest = artifact.manifest.clone();
    let mut reference = Reference::Digest(Digest::sha256(&manifest));
    if format == Format::CosignTag {
        let too_long = || Failure::usage("the format cosign-tag needs an image with a SHA-256 digest");
        let tag = signatures::cosign_tag(image).ok_or_else(too_long)?;
        if let Some(current) = client.manifest(repository, tag.as_str()).await? {
            match signatures::merge_cosign_manifests(&current.bytes, &manifest) {
                Some(merged) => manifest = merged,
                None if signatures::layers(&current.bytes).is_empty() => {}
                // It has this very signature already.
                None => return Ok(()),
            }
        }
        reference = Reference::Tag(tag);
    }
    for blob in &artifact.blobs {
        client.put_small_blob(repository, blob.clone()).await?;
    }
    client.put_manifest(repository, &reference, media_type::OCI_MANIFEST, manifest).await
}
