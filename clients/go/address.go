package onceward

import (
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
)

// noAddress is the key that all clients without an address share, as on a Unix socket.
const noAddress = "unknown"

// UnknownAddress is what [Client.ClientAddress] returns if it can't tell a client from its proxies.
const UnknownAddress = "\x00unknown address"

// sharedRange is private in effect, because clouds use it for pods and load balancers.
var sharedRange = netip.MustParsePrefix("100.64.0.0/10")

// AddressKey returns the key of a client with this IP address. It drops a port, and takes an IPv6 /64 for one client.
func AddressKey(address string) string {
	if ip := ipOf(address); ip.IsValid() {
		return keyOf(ip)
	} else if address = withoutPort(address); address == "" || address == "@" {
		return noAddress
	}
	return address
}

// ClientAddress returns the key of the client's address, as a limit without a Key would use it. It is for a Key that
// combines the address with something else, such as a user's name. Pass it the request that Key gets.
//
// If the request's proxies don't match [Config.Proxies], it returns [UnknownAddress], and the limit whose Key has called it
// responds with 503.
func (c *Client) ClientAddress(r *http.Request) string {
	if key, isKnown := c.proxies.clientKey(r); isKnown {
		if c.proxies.count > 0 && len(forwardingOf(r.Header)) == 0 && !hasWarnedOfNoForwarding.Swap(true) {
			c.log().WarnContext(r.Context(), "onceward: a request has no X-Forwarded-For although proxies is set. Unless it came directly, "+
				"as a health check does, all clients of your proxy share one limit: let the proxy append to that header")
		}
		return key
	} else if hasFailed, ok := runningKeys.Load(r); ok {
		hasFailed.(*atomic.Bool).Store(true)
	}
	return UnknownAddress
}

// hasWarnedOfNoForwarding keeps health checks from filling the log.
var hasWarnedOfNoForwarding atomic.Bool

// runningKeys has an *atomic.Bool for each *http.Request whose Key is running. A context can't carry it, because Key must
// get the request itself: a form that it parsed in a copy would be lost.
var runningKeys sync.Map

// callKey fails if the function has used an unknown address, even if its result doesn't show that, as after hashing.
func callKey(function func(*http.Request) string, r *http.Request) (string, error) {
	var hasFailed atomic.Bool
	runningKeys.Store(r, &hasFailed)
	defer runningKeys.Delete(r)
	if key := function(r); !hasFailed.Load() && !strings.Contains(key, UnknownAddress) {
		return key, nil
	}
	return "", errUnknownAddress
}

func withoutPort(address string) string {
	address = strings.TrimSpace(address)
	if host, _, err := net.SplitHostPort(address); err == nil {
		return host
	}
	return address
}

// ipOf returns the zero value if the text is no IP address, with or without a port.
func ipOf(address string) netip.Addr {
	ip, _ := netip.ParseAddr(strings.Trim(withoutPort(address), "[]"))
	return ip.Unmap().WithZone("")
}

func keyOf(ip netip.Addr) string {
	if ip.Is4() {
		return ip.String()
	}
	return netip.PrefixFrom(ip, 64).Masked().String()
}

func isPrivate(ip netip.Addr) bool {
	return ip.IsLoopback() || ip.IsPrivate() || ip.IsLinkLocalUnicast() || sharedRange.Contains(ip)
}
