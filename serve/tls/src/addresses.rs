//! The names and addresses of this machine, for its certificate.

#![cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only Linux has the tables of /proc"))]

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;

use dockless_runtime::Disk;
use dockless_runtime::disk::read_kernel_file;

use super::TlsError;

/// The most addresses of the machine in one certificate. Only machines that route for containers have more.
const ADDRESSES_MAX: usize = 100;

/// The most names in `tls.names`. Clients read the certificate before each connection.
const GIVEN_MAX: usize = 100;

/// The most that is read of a file in `/proc`, where an address takes about 60 bytes.
const PROC_BYTES_MAX: usize = 256 << 10;

/// `localhost`, the loopback addresses, the host name (short and full), the addresses of all interfaces, and the
/// `given` names; in this order, without duplicates.
pub fn machine_names(disk: &dyn Disk, given: &[String]) -> Vec<String> {
    let mut names: BTreeSet<String> = ["localhost", "127.0.0.1", "::1"].map(str::to_owned).into();
    let (host, addresses) = host_and_addresses(disk);
    let host = host.trim().to_ascii_lowercase();
    if is_dns_name(&host) {
        names.extend(full_names(&host, &read(disk, "/etc/hosts"), &read(disk, "/etc/resolv.conf")));
        names.insert(host);
    }
    names.extend(addresses.iter().take(ADDRESSES_MAX).map(|address| address.to_string()));
    names.extend(given.iter().cloned());
    names.into_iter().collect()
}

#[cfg(target_os = "linux")]
fn host_and_addresses(disk: &dyn Disk) -> (String, Vec<IpAddr>) {
    let v4 = local_v4(&read(disk, "/proc/net/fib_trie")).into_iter().map(IpAddr::V4);
    let v6 = local_v6(&read(disk, "/proc/net/if_inet6")).into_iter().map(IpAddr::V6);
    (read(disk, "/proc/sys/kernel/hostname"), v4.chain(v6).collect())
}

#[cfg(not(target_os = "linux"))]
fn host_and_addresses(_: &dyn Disk) -> (String, Vec<IpAddr>) {
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    let addresses = interfaces.iter().filter(|one| !one.is_link_local()).map(if_addrs::Interface::ip);
    (rustix::system::uname().nodename().to_string_lossy().into_owned(), addresses.collect())
}

/// Normalises the setting `tls.names`, so that two spellings of one address count as one name.
///
/// # Errors
/// [`TlsError::Names`] for the first invalid name, or too many names.
pub(super) fn given_names(given: &[String]) -> Result<Vec<String>, TlsError> {
    if given.len() > GIVEN_MAX {
        return Err(TlsError::Names(format!("more than {GIVEN_MAX} names are given")));
    }
    let name = |text: &String| {
        let name = text.trim().to_ascii_lowercase();
        match name.parse::<IpAddr>() {
            Ok(address) => Ok(address.to_string()),
            Err(_) if is_dns_name(&name) => Ok(name),
            Err(_) => Err(TlsError::Names(format!(
                "`{text}` is neither a host name nor an address; write it without scheme, port and path"
            ))),
        }
    };
    given.iter().map(name).collect()
}

/// Other names of the machine `host`: those on its line in `/etc/hosts` (hosts(5)), and its name in the first search
/// domain of `/etc/resolv.conf` (resolv.conf(5)). `hostname --fqdn` finds the same.
fn full_names(host: &str, hosts: &str, resolver: &str) -> Vec<String> {
    let lines = hosts.lines().map(|line| line.split('#').next().unwrap_or_default().to_ascii_lowercase());
    let mut names = Vec::new();
    for line in lines {
        let on_line: Vec<&str> = line.split_whitespace().skip(1).collect();
        if on_line.contains(&host) {
            names.extend(on_line.into_iter().map(str::to_owned));
        }
    }
    let mut domains = resolver.lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        words.next().filter(|word| ["search", "domain"].contains(word)).and(words.next())
    });
    if let Some(domain) = domains.next().filter(|_| !host.contains('.')) {
        names.push(format!("{host}.{}", domain.trim_matches('.').to_ascii_lowercase()));
    }
    names.retain(|name| is_dns_name(name));
    names.truncate(GIVEN_MAX);
    names
}

/// Reads a file of `/proc`; empty if it does not exist (other systems, sandboxes).
fn read(disk: &dyn Disk, path: &str) -> String {
    read_kernel_file(disk, Path::new(path), PROC_BYTES_MAX).unwrap_or_default()
}

/// The local IPv4 addresses in the kernel's routing table: each is followed by a line `/32 host LOCAL`.
fn local_v4(table: &str) -> BTreeSet<Ipv4Addr> {
    let mut addresses = BTreeSet::new();
    let mut last: Option<Ipv4Addr> = None;
    for line in table.lines() {
        if let Some((_, address)) = line.split_once("|-- ") {
            last = address.trim().parse().ok();
        } else if line.trim_end().ends_with("/32 host LOCAL") {
            addresses.extend(last);
        }
    }
    addresses
}

/// The IPv6 addresses of all interfaces, except link-local ones, which are useless without the interface name.
fn local_v6(table: &str) -> BTreeSet<Ipv6Addr> {
    let digits = table.lines().filter_map(|line| line.split_whitespace().next());
    let addresses =
        digits.filter(|digits| digits.len() == 32).filter_map(|digits| u128::from_str_radix(digits, 16).ok());
    addresses.map(Ipv6Addr::from).filter(|address| !address.is_unicast_link_local()).collect()
}

/// Whether this is a host name that a certificate can contain (RFC 1123), perhaps with a wildcard.
pub fn is_dns_name(text: &str) -> bool {
    let label = |label: &str| {
        let inner = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
        !label.is_empty() && label.len() <= 63 && label.bytes().all(inner) && !label.starts_with('-')
    };
    let rest = text.strip_prefix("*.").unwrap_or(text);
    !text.is_empty() && text.len() <= 253 && rest.split('.').all(label) && rest.parse::<IpAddr>().is_err()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_from_proc() {
        let trie = "Main:\n  +-- 0.0.0.0/0 3 0 5\n     |-- 0.0.0.0\n        /0 universe UNICAST\n     |-- 10.1.2.3\n        \
                    /32 host LOCAL\n     |-- 10.1.2.255\n        /32 link BROADCAST\nLocal:\n     |-- 10.1.2.3\n        \
                    /32 host LOCAL\n     |-- 127.0.0.1\n        /32 host LOCAL\n";
        let found: Vec<String> = local_v4(trie).iter().map(ToString::to_string).collect();
        assert_eq!(found, ["10.1.2.3", "127.0.0.1"]);
        let inet6 = "00000000000000000000000000000001 01 80 10 80       lo\n\
                     fe80000000000000021122fffe334455 02 40 20 80     eth0\n\
                     20010db8000000000000000000000007 02 40 00 80     eth0\n";
        let found: Vec<String> = local_v6(inet6).iter().map(ToString::to_string).collect();
        assert_eq!(found, ["::1", "2001:db8::7"]);
        assert!(local_v4("nonsense |-- x").is_empty() && local_v6("zz\n").is_empty());
    }

    #[test]
    fn the_full_host_name_is_found() {
        let hosts =
            "127.0.0.1 localhost\n127.0.1.1\tRegistry.lan registry # itself\n10.0.0.9 other.lan registry2\n";
        assert_eq!(full_names("registry", hosts, "nameserver 10.0.0.1\n"), ["registry.lan", "registry"]);
        let resolver = "# made by hand\nsearch example.org. other.org\n";
        assert_eq!(full_names("registry", "", resolver), ["registry.example.org"]);
        assert_eq!(full_names("registry.lan", "", resolver), Vec::<String>::new());
        assert_eq!(full_names("registry", "127.0.1.1 registry a_b! \n", "search\n"), ["registry"]);
    }

    #[test]
    fn only_valid_host_names_are_accepted() {
        for good in ["a", "registry.example.org", "*.example.org", "my_host-1"] {
            assert!(is_dns_name(good), "{good}");
        }
        for bad in ["", "a..b", "-a", "a b", "10.0.0.1", "ä", &"x".repeat(64), "a.*.b"] {
            assert!(!is_dns_name(bad), "{bad}");
        }
    }
}
