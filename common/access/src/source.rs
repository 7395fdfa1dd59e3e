//! Where a client may come from: an address, or a network such as `10.1.0.0/16`.

use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;

use crate::Illegal;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Source {
    network: IpAddr,
    /// Those of `network` that count.
    bits: u8,
}

impl Source {
    pub fn parse(text: &str) -> Result<Self, Illegal> {
        let illegal = || {
            Illegal::new("source address", text, "it must be an IP address or a network, such as 10.1.0.0/16")
        };
        let (address, bits) =
            text.split_once('/').map_or((text, None), |(address, bits)| (address, Some(bits)));
        let network: IpAddr = address.trim().parse().map_err(|_| illegal())?;
        let bits = bits.map(|bits| bits.trim().parse()).transpose().map_err(|_| illegal())?;
        let bits = bits.unwrap_or(IpNet::from(network).max_prefix_len());
        IpNet::new(network, bits).map_err(|_| illegal())?;
        Ok(Self { network, bits })
    }

    /// A client that comes by IPv4 to a port for both is written as IPv6, and is the same client.
    pub fn has(&self, address: IpAddr) -> bool {
        IpNet::new(self.network, self.bits).is_ok_and(|network| network.contains(&address.to_canonical()))
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_one = self.bits == IpNet::from(self.network).max_prefix_len();
        if is_one { self.network.fmt(f) } else { write!(f, "{}/{}", self.network, self.bits) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_has_its_addresses_and_no_others() {
        for (source, address, is_in) in [
            ("10.1.0.0/16", "10.1.255.3", true),
            ("10.1.0.0/16", "10.2.0.3", false),
            ("10.1.0.0/16", "::ffff:10.1.0.3", true),
            ("10.1.2.3", "10.1.2.3", true),
            ("10.1.2.3", "10.1.2.4", false),
            ("0.0.0.0/0", "192.168.0.1", true),
            ("0.0.0.0/0", "::1", false),
            ("fd00::/8", "fd12::1", true),
            ("::1", "::1", true),
            ("::1", "::2", false),
        ] {
            let parsed = Source::parse(source).expect(source);
            assert_eq!(parsed.has(address.parse().expect(address)), is_in, "{source} {address}");
            assert_eq!(parsed.to_string(), source);
        }
        for text in ["", "here", "10.1.0.0/33", "::/129", "10.1.0.0/", "10.1.0.0/-1", "10.1"] {
            assert!(Source::parse(text).is_err(), "{text}");
        }
    }
}
