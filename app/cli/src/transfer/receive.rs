//! `dockless receive`: the steps that `dockless send` runs on a target which has this program.

use std::io;
use std::path::PathBuf;

use clap::Subcommand;
use dockless_config as config;
use dockless_config::failure::{Failure, InvalidArgument};
use dockless_runtime::Runtime;
use dockless_send::{RECEIVER_PROTOCOL, Receiver, encode_layers};

/// The steps.
#[derive(Subcommand)]
pub(crate) enum Receive {
    /// Exit with 0 if this program has this version of the steps
    Speaks { protocol: u32 },
    /// Read an exported image, and print what need not be sent
    Prepare {
        #[arg(value_parser = hexadecimal)]
        key: String,
        #[arg(value_parser = hexadecimal)]
        salt: String,
        base_bytes_max: u64,
        shared: Vec<String>,
    },
    /// Read a delta, and print the archive for the engine
    Finish {
        #[arg(value_parser = hexadecimal)]
        key: String,
        #[arg(value_parser = hexadecimal)]
        salt: String,
        offset: u64,
    },
    /// For `--from`: read the hashes of a base, and print a delta for the layer in each file
    Encode {
        #[arg(value_parser = hexadecimal)]
        salt: String,
        base_bytes_max: u64,
        files: Vec<PathBuf>,
    },
}

fn hexadecimal(text: &str) -> Result<String, InvalidArgument> {
    let is_valid = (1..=64).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_valid.then(|| text.to_owned()).ok_or_else(|| InvalidArgument::new(text, "hexadecimal"))
}

impl Receive {
    pub(crate) fn run(&self, runtime: &Runtime) -> Result<(), Failure> {
        let cache = config::cache_directory(&config::environment()?);
        let directory =
            cache.ok_or_else(|| Failure::failed("the user has no home directory"))?.join("receive");
        let (input, output) = (io::stdin().lock(), &mut io::stdout().lock());
        let done = match self {
            Self::Speaks { protocol: RECEIVER_PROTOCOL } => Ok(()),
            Self::Speaks { .. } => {
                return Err(Failure::failed(format!("this program has version {RECEIVER_PROTOCOL}")));
            }
            Self::Prepare { key, salt, base_bytes_max, shared } => {
                let now_ms = runtime.clock.unix_ms();
                Receiver::new(directory, key, salt).prepare(input, (*base_bytes_max, shared), now_ms, output)
            }
            Self::Finish { key, salt, offset } => {
                Receiver::new(directory, key, salt).finish(*offset, input, output)
            }
            Self::Encode { salt, base_bytes_max, files } => {
                encode_layers((salt, *base_bytes_max), input, files, output)
            }
        };
        done.map_err(|error| Failure::failed(format!("cannot receive the image: {error}")))
    }
}
