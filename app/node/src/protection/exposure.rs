//! The addresses at which a node without logins would be open to other machines.

use std::net::SocketAddr;

use dockless_api::OpenTo;
use dockless_config::Settings;
use dockless_config::failure::Failure;

use crate::address::Address;
use crate::bind::Bound;

const WAYS_ON: &str =
    "add `--accounts` to make clients log in, or `--trusted-network` if all of them may do that";

const WAYS_ON_BY_VARIABLE: &str = "set DOCKLESS_ACCESS_ACCOUNTS=true to make clients log in, or \
                                   DOCKLESS_ACCESS_TRUSTED_NETWORK=true if all of them may do that, as on a port that \
                                   is published only on 127.0.0.1";

/// An address that other machines can reach, and that the configuration does not open to them.
pub(crate) struct Exposure {
    address: SocketAddr,
    ways_on: &'static str,
}

impl Exposure {
    /// The first such address among those of the registry's `clients` and of object storage.
    pub(crate) fn of(settings: &Settings, clients: &[Bound]) -> Option<Self> {
        let mut addresses = Vec::new();
        if settings.open_to() == OpenTo::Machine {
            addresses.extend(clients.iter().filter_map(|bound| match bound {
                Bound::Tcp(_, address) => Some(*address),
                Bound::Unix(..) | Bound::PassedUnix(..) => None,
            }));
        }
        if settings.open_to() != OpenTo::Network {
            addresses.extend(settings.s3.listen.iter().filter_map(|text| text.parse::<SocketAddr>().ok()));
        }
        let address = addresses.into_iter().find(|address| !Address::Tcp(*address).is_local())?;
        Some(Self { address, ways_on: if settings.is_in_image { WAYS_ON_BY_VARIABLE } else { WAYS_ON } })
    }

    /// Why a node without logins does not start.
    pub(crate) fn refusal(&self) -> Failure {
        Failure::usage(format!(
            "this node would listen on {}, but no logins are configured: other machines could pull, push and delete its \
             images",
            self.address
        ))
        .hint(format!("{}; the keys are `access.accounts` and `access.trusted_network`", self.ways_on))
    }

    /// The problem of a node that runs without logins.
    pub(crate) fn problem(&self) -> String {
        format!(
            "this node refuses other machines at {}, because without logins they could pull, push and delete its images: \
             {}",
            self.address, self.ways_on
        )
    }
}
