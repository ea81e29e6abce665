package onceward

import (
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
)

// unknownAddress is the key that all clients without an address share, as on a Unix socket.
const unknownAddress = "unknown"

// sharedRange is private in effect, because clouds use it for pods and load balancers.
var sharedRange = netip.MustParsePrefix("100.64.0.0/10")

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

// isUntrustedProxy reports whether the key of a request's address is that of its proxy, which all of the proxy's clients
// would share. A router that trusts a proxy takes the address from one of these headers. All loopback addresses count as one,
// and so does a Unix socket.
func isUntrustedProxy(key string, header http.Header) bool {
	values := slices.Concat(header["X-Forwarded-For"], header["Forwarded"], header["X-Real-Ip"])
	if len(values) == 0 {
		return false
	}
	if key == unknownAddress {
		key = "127.0.0.1"
	}
	ip, _ := netip.ParseAddr(strings.TrimSuffix(key, "/64"))
	if !isLoopback(key) && !ip.IsPrivate() && !ip.IsLinkLocalUnicast() && !sharedRange.Contains(ip) {
		return false
	}
	for _, part := range strings.FieldsFunc(strings.ToLower(strings.Join(values, ",")), func(c rune) bool { return c == ',' || c == ';' }) {
		other := AddressKey(strings.Trim(strings.TrimPrefix(strings.TrimSpace(part), "for="), `"`))
		if other == key || (isLoopback(key) && isLoopback(other)) {
			return false
		}
	}
	return true
}

func isLoopback(key string) bool {
	return strings.HasPrefix(key, "127.") || key == "::/64"
}
