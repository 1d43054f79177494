//! Key providers: programs or services that wrap and unwrap the keys of layers, such as the client of a KMS. The
//! wrapped (encrypted) key of a layer is called a *key packet*.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_PAD_INDIFFERENT};
use dockless_runtime::decode_text;
use serde::Deserialize;
use serde_json::{Value, json};

use super::EncryptionError;
use super::layer::printable;
use crate::keys::KeyError;

/// What a provider is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Encrypt the key of a layer into a key packet.
    Wrap,
    /// Decrypt a key packet.
    Unwrap,
}

/// Carries a request to a provider.
pub trait ProviderTransport: Send + Sync {
    /// Sends JSON and returns the JSON of the response, or the cause of a failure. Blocks, with a time limit.
    fn exchange(
        &self,
        operation: Operation,
        request: Vec<u8>,
    ) -> Result<Vec<u8>, Box<dyn std::error::Error + Send + Sync>>;
}

/// A provider with the parameters that the user gave for it.
#[derive(Clone)]
pub struct Provider {
    /// The provider's name in the configuration file and in annotations.
    pub name: String,
    /// Text that only the provider interprets, usually the name of a key.
    pub parameters: Option<String>,
    /// How the provider is reached.
    pub transport: Arc<dyn ProviderTransport>,
}

impl Provider {
    /// The name under which a layer's annotations store the key packets of this provider.
    pub(super) fn scheme(&self) -> String {
        format!("provider.{}", self.name)
    }

    /// Asks the provider for a key packet. `options` is the JSON that holds the key of the layer.
    pub(super) fn wrap(&self, options: &[u8]) -> Result<Vec<u8>, EncryptionError> {
        let config = json!({ "Parameters": self.parameters(), "DecryptConfig": { "Parameters": {} } });
        let request = json!({ "op": "keywrap", "keywrapparams": { "ec": config, "optsdata": STANDARD.encode(options) } });
        self.ask(Operation::Wrap, &request, ["keywrapresults", "annotation"])
    }

    pub(super) fn unwrap(&self, packet: &[u8]) -> Result<Vec<u8>, EncryptionError> {
        let parameters =
            json!({ "dc": { "Parameters": self.parameters() }, "annotation": STANDARD.encode(packet) });
        let request = json!({ "op": "keyunwrap", "keyunwrapparams": parameters });
        self.ask(Operation::Unwrap, &request, ["keyunwrapresults", "optsdata"])
    }

    /// The parameters as JSON. If the user gave none, the value is `Enabled`, as in the OCIcrypt library.
    fn parameters(&self) -> Value {
        json!({ &self.name: [STANDARD.encode(self.parameters.as_deref().unwrap_or("Enabled"))] })
    }

    /// Sends a request, and returns the bytes that the response has in base64 at the JSON path `outer.inner`.
    fn ask(
        &self,
        operation: Operation,
        request: &Value,
        [outer, inner]: [&str; 2],
    ) -> Result<Vec<u8>, EncryptionError> {
        let response = self.transport.exchange(operation, request.to_string().into_bytes());
        let response = response.map_err(|cause| self.failed(&cause.to_string()))?;
        // The response may hold a key, so no error quotes it.
        let response: Value =
            serde_json::from_slice(&response).map_err(|_| self.failed("its response is not JSON"))?;
        let result =
            response[outer][inner].as_str().and_then(|text| STANDARD_PAD_INDIFFERENT.decode(text).ok());
        let result = result.filter(|bytes| !bytes.is_empty());
        result.ok_or_else(|| self.failed(&format!("its response has no {outer}.{inner} in base64")))
    }

    pub(super) fn failed(&self, cause: &str) -> EncryptionError {
        EncryptionError::Provider { name: self.name.clone(), cause: printable(cause) }
    }
}

/// Where a provider is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProviderAddress {
    /// A program that reads the request from standard input.
    Command {
        /// The program.
        path: String,
        arguments: Vec<String>,
    },
    /// A gRPC server without TLS: `HOST:PORT` or `unix://PATH`.
    Grpc(String),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ProviderEntry {
    cmd: Option<Command>,
    grpc: Option<String>,
    #[serde(rename = "grpc-tls")]
    grpc_tls: Option<Value>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Command {
    path: String,
    args: Option<Vec<String>>,
}

/// Finds a provider in a configuration file. Other tools read the same file from the path in
/// `OCICRYPT_KEYPROVIDER_CONFIG`.
pub fn provider_address(file: &[u8], name: &str) -> Result<ProviderAddress, KeyError> {
    let invalid = KeyError::Invalid;
    let file: Value = serde_json::from_str(&decode_text(file)?)
        .map_err(|error| invalid(format!("is not valid JSON: {error}")))?;
    let providers = file["key-providers"].as_object().filter(|providers| !providers.is_empty());
    let providers =
        providers.ok_or_else(|| invalid("has no providers below \"key-providers\"".to_owned()))?;
    let entry = providers.get(name).ok_or_else(|| {
        let names: Vec<_> = providers.keys().map(|name| format!("{name:?}")).collect();
        invalid(format!("has no provider {name:?}, only {}", names.join(", ")))
    })?;
    let wrong = |why: &str| invalid(format!("has a provider {name:?} that cannot be used: {why}"));
    match ProviderEntry::deserialize(entry).map_err(|error| wrong(&error.to_string()))? {
        ProviderEntry { cmd: Some(Command { path, args }), .. } if !path.is_empty() => {
            Ok(ProviderAddress::Command { path, arguments: args.unwrap_or_default() })
        }
        ProviderEntry { grpc_tls: Some(_), .. } => {
            Err(wrong("\"grpc-tls\" is not supported; use a Unix socket or \"cmd\""))
        }
        ProviderEntry { grpc: Some(address), .. } if !address.is_empty() => {
            Ok(ProviderAddress::Grpc(address))
        }
        _ => Err(wrong("it needs \"cmd\" with a \"path\", or \"grpc\"")),
    }
}
