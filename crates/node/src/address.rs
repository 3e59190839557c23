//! Splits network addresses.

/// Splits `host:port` into the host, without the brackets of an IPv6 address, and the port.
#[must_use]
pub fn split_address(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let bracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    Some((bracketed.unwrap_or(host), port.parse().ok()?))
}
