package onceward

import (
	"net"
	"net/netip"
	"strings"
)

// unknownAddress is the key that all clients without an address share, as on a Unix socket.
const unknownAddress = "unknown"

// AddressKey returns the key of a client with this IP address. It drops a port, and takes an IPv6 /64 for one client.
// Behind a proxy, pass it the address that the proxy reports.
func AddressKey(address string) string {
	address = strings.TrimSpace(address)
	if host, _, err := net.SplitHostPort(address); err == nil {
		address = host
	}
	ip, err := netip.ParseAddr(strings.Trim(address, "[]"))
	switch ip = ip.Unmap(); {
	case address == "" || address == "@":
		return unknownAddress
	case err != nil:
		return address
	case ip.Is4():
		return ip.String()
	}
	return netip.PrefixFrom(ip, 64).Masked().String()
}
