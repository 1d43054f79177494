//! What `dockless send` says about each image and machine.

use std::collections::BTreeSet;

use dockless_config::failure::Failure;
use dockless_send::{Delivered, ImageSource};
use parking_lot::Mutex;
use serde::Serialize;

use crate::terminal::output;
use crate::terminal::progress::CopyBar;

/// The results so far.
pub(super) struct Report<'a> {
    images: &'a [ImageSource],
    is_json: bool,
    bar: &'a CopyBar,
    rows: Mutex<Vec<TargetRow>>,
}

/// The output with `--json`.
#[derive(Serialize)]
struct Output {
    /// The names, with commas between several.
    image: String,
    /// Where the first one was found.
    source: String,
    targets: Vec<TargetRow>,
}

#[derive(Serialize)]
struct TargetRow {
    /// The position of the machine on the command line.
    #[serde(skip)]
    number: usize,
    target: String,
    image: String,
    #[serde(flatten)]
    delivered: Option<Delivered>,
    error: Option<String>,
}

impl<'a> Report<'a> {
    pub(super) fn new(images: &'a [ImageSource], is_json: bool, bar: &'a CopyBar) -> Self {
        Self { images, is_json, bar, rows: Mutex::default() }
    }

    /// Prints and keeps the result for one image.
    pub(super) fn add(
        &self,
        number: usize,
        target: &str,
        image: &ImageSource,
        result: Result<Delivered, Failure>,
    ) {
        self.bar.above(|| match &result {
            Ok(delivered) => {
                if let Some(warning) = &delivered.warning {
                    output::note(&output::visible(&format!("warning: {target}: {warning}")));
                }
                if !self.is_json {
                    // A closed output stops no transfer.
                    let _unprinted = output::line(&summary(image, target, delivered));
                }
            }
            Err(failure) if self.images.len() > 1 => {
                print_failure(&format!("{target}: {}", image.name), failure)
            }
            Err(failure) => print_failure(target, failure),
        });
        self.keep(number, target, image, result.map_err(|failure| failure.message));
    }

    /// The same for a machine that can take none.
    pub(super) fn add_for_all(&self, number: usize, target: &str, failure: &Failure) {
        self.bar.above(|| print_failure(target, failure));
        for image in self.images {
            self.keep(number, target, image, Err(failure.message.clone()));
        }
    }

    fn keep(&self, number: usize, target: &str, image: &ImageSource, result: Result<Delivered, String>) {
        let (target, image, error) =
            (target.to_owned(), image.name.to_string(), result.as_ref().err().cloned());
        self.rows.lock().push(TargetRow { number, target, image, delivered: result.ok(), error });
    }

    /// Fails unless all images have reached all `machines`.
    pub(super) fn finish(self, machines: usize) -> Result<(), Failure> {
        let mut targets = self.rows.into_inner();
        targets.sort_by_key(|row| row.number);
        let failed = targets.iter().filter(|row| row.error.is_some());
        let count = BTreeSet::from_iter(failed.clone().map(|row| row.number)).len();
        let names = Vec::from_iter(BTreeSet::from_iter(failed.map(|row| row.image.clone()))).join(", ");
        if self.is_json {
            let image = Vec::from_iter(self.images.iter().map(|image| image.name.to_string())).join(",");
            let source = self.images.first().map(|image| image.origin.clone()).unwrap_or_default();
            self.bar.above(|| output::json(&Output { image, source, targets }))?;
        }
        if count > 0 {
            return Err(Failure::failed(format!("{names} did not reach {count} of {machines} machines")));
        }
        Ok(())
    }
}

fn print_failure(subject: &str, Failure { exit, message, hint }: &Failure) {
    let message = output::visible(&format!("{subject}: {message}"));
    output::failure(&Failure { exit: *exit, message, hint: hint.as_deref().map(output::visible) });
}

fn summary(
    ImageSource { name: image, origin: source, .. }: &ImageSource,
    target: &str,
    delivered: &Delivered,
) -> String {
    let Delivered {
        engine,
        namespace,
        sudo,
        id,
        layers,
        layers_sent,
        image_bytes,
        bytes,
        hash_bytes,
        resumed_bytes,
        ..
    } = delivered;
    let namespace =
        namespace.as_ref().map(|namespace| format!(" ({})", output::visible(namespace))).unwrap_or_default();
    let sudo = if *sudo { " with sudo" } else { "" };
    let delta = if *hash_bytes > 0 { " as a delta" } else { "" };
    let resumed = if *resumed_bytes > 0 { ", resumed" } else { "" };
    let (id, saved) = (output::digits(id), output::size(image_bytes.saturating_sub(bytes + hash_bytes)));
    format!(
        "{image} of {source} -> {engine}{namespace}{sudo} on {target}  {id}  sent {layers_sent} of {layers} \
         layers{delta}{resumed}: {}, {saved} less than the image",
        output::size(*bytes)
    )
}
