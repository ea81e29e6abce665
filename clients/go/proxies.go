package onceward

// Each proxy appends its peer to X-Forwarded-For, and a client can write anything before that. So the header is read from
// the right, and only as far as the proxies reach. If the client can't be told, its request is refused: a guess would put
// all clients into one bucket, or let each choose its own.

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"

	"onceward/internal/router"
)

const proxiesMax = 16

var errUnknownAddress = errors.New("the address of this request's client is unknown, because a proxy has forwarded it in a way that " +
	"doesn't match this app's set-up: set Config.Proxies, or ONCEWARD_PROXIES, to the number of proxies in front of the app or to " +
	"their address ranges, and let each proxy append to X-Forwarded-For")

// proxies is the option Proxies. If it is set, it has either ranges or a count.
type proxies struct {
	isSet  bool
	count  int
	ranges []netip.Prefix
}

func parseProxies(text string) (proxies, error) {
	name := "Proxies"
	if text == "" {
		name, text = "ONCEWARD_PROXIES", strings.TrimSpace(os.Getenv("ONCEWARD_PROXIES"))
	}
	if count, err := strconv.ParseUint(strings.TrimSpace(text), 10, 8); text == "" || (err == nil && count <= proxiesMax) {
		return proxies{isSet: text != "", count: int(count)}, nil
	}
	parsed := proxies{isSet: true}
	for _, part := range strings.Split(text, ",") {
		prefix, _ := netip.ParsePrefix(strings.TrimSpace(part))
		if ip, err := netip.ParseAddr(strings.TrimSpace(part)); err == nil {
			prefix = netip.PrefixFrom(ip, ip.BitLen())
		}
		if prefix.Addr().Is4In6() {
			prefix = netip.PrefixFrom(prefix.Addr().Unmap(), prefix.Bits()-96)
		}
		if prefix.Bits() <= 0 {
			return proxies{}, fmt.Errorf(`onceward: %s must be the number of proxies in front of the app (0 to %d), or their addresses `+
				`and ranges like "10.0.0.0/8, 192.0.2.1", without /0, not %q`, name, proxiesMax, text)
		}
		parsed.ranges = append(parsed.ranges, prefix)
	}
	return parsed, nil
}

func (p proxies) contains(ip netip.Addr) bool {
	return slices.ContainsFunc(p.ranges, func(prefix netip.Prefix) bool { return prefix.Contains(ip) })
}

// clientKey returns the key of the client's address, and false if that is unknown.
func (p proxies) clientKey(r *http.Request) (key string, isKnown bool) {
	reported := r.RemoteAddr
	if !p.isSet {
		reported = router.Address(r)
	}
	key = AddressKey(reported)
	forwarding, isPeerLost := forwardingOf(r.Header), (p.count > 0 || p.ranges != nil) && isRewritten(r.RemoteAddr)
	if len(forwarding) == 0 || (p.isSet && p.count == 0 && p.ranges == nil) {
		return key, !isPeerLost
	}
	ip, entries := ipOf(reported), forwardedFor(r.Header)
	if key == noAddress {
		ip = netip.AddrFrom4([4]byte{127, 0, 0, 1})
	}
	switch {
	case p.count > 0:
		return keyOfEntry(entries, len(entries)-p.count)
	case p.ranges != nil:
		index := len(entries) - 1
		for index > 0 && p.contains(entries[index]) {
			index--
		}
		if key == noAddress || isPeerLost || p.contains(ip) {
			return keyOfEntry(entries, index)
		} else if slices.Contains(entries, ip) {
			// Earlier middleware may have replaced the peer by one of the entries.
			key, isKnown = keyOfEntry(entries, index)
			return key, isKnown && entries[index] == ip
		}
	case mayBeForged(r, entries):
		return "", false
	}
	if !isPrivate(ip) {
		return key, true
	}
	// A private address is a proxy's, unless a router has taken it from one of the headers.
	isSame := func(other netip.Addr) bool { return keyOf(other) == key || (ip.IsLoopback() && other.IsLoopback()) }
	last := len(entries) - 1
	for last >= 0 && !isSame(entries[last]) {
		last--
	}
	return key, slices.ContainsFunc(addressesIn(forwarding), isSame) && !isUncountedProxy(entries, last)
}

// isRewritten returns whether middleware has replaced the peer, perhaps by a forged address. net/http sets "IP:port".
func isRewritten(remoteAddr string) bool {
	_, _, err := net.SplitHostPort(remoteAddr)
	return err != nil && ipOf(remoteAddr).IsValid()
}

// forwardingOf returns the values of all headers in which proxies name a client.
func forwardingOf(header http.Header) []string {
	return slices.Concat(header["X-Forwarded-For"], header["Forwarded"], header["X-Real-Ip"])
}

// forwardedFor returns the entries of X-Forwarded-For. One that is no IP address is the zero value.
func forwardedFor(header http.Header) (entries []netip.Addr) {
	for _, entry := range strings.Split(strings.Join(header["X-Forwarded-For"], ","), ",") {
		if strings.TrimSpace(entry) != "" {
			entries = append(entries, ipOf(entry))
		}
	}
	return entries
}

// addressesIn returns the clients that the values of forwarding headers name.
func addressesIn(values []string) (named []netip.Addr) {
	for _, part := range strings.FieldsFunc(strings.ToLower(strings.Join(values, ",")), func(c rune) bool { return c == ',' || c == ';' }) {
		named = append(named, ipOf(strings.Trim(strings.TrimPrefix(strings.TrimSpace(part), "for="), `"`)))
	}
	return named
}

func keyOfEntry(entries []netip.Addr, index int) (key string, isKnown bool) {
	if index < 0 || !entries[index].IsValid() || isUncountedProxy(entries, index) {
		return "", false
	}
	return keyOf(entries[index]), true
}

// isUncountedProxy returns whether an entry is a private address that has forwarded for another. Loopback behind loopback
// is a developer's machine, and nginx's real_ip repeats a client's own address.
func isUncountedProxy(entries []netip.Addr, index int) bool {
	isAnother := func(ip netip.Addr) bool {
		return ip != entries[index] && !(ip.IsLoopback() && entries[index].IsLoopback())
	}
	return index > 0 && isPrivate(entries[index]) && slices.ContainsFunc(entries[:index], isAnother)
}

// mayBeForged returns whether a sender on the internet may have written the first entry, and the router believes every
// sender. To learn that, it asks the router about a sample whose senders are addresses that nobody has (RFC 5737).
// A public peer is no such sign, because it may be a proxy that overwrites the header.
func mayBeForged(r *http.Request, entries []netip.Addr) bool {
	isPublic := func(ip netip.Addr) bool { return ip.IsValid() && !isPrivate(ip) }
	if len(entries) == 0 || !slices.ContainsFunc(entries[1:], isPublic) {
		return false
	}
	sample := r.Clone(r.Context())
	sample.RemoteAddr = "192.0.2.253:1"
	sample.Header.Set("X-Forwarded-For", "198.51.100.253, 203.0.113.253")
	return router.Address(sample) == "198.51.100.253"
}
