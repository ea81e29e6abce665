package transport

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
)

const (
	// The addresses of a name share connectMax.
	connectMax = 2 * time.Second
	// Once a lookup has taken lookupWaitMax, connections go to the last known addresses.
	lookupWaitMax = 250 * time.Millisecond
)

// addresses are those of one name. Each new connection looks it up, but the last ones serve if that fails or takes long.
type addresses struct {
	host string

	mu sync.Mutex
	// Calls go to the first of known that takes a connection.
	known   []netip.Addr
	turns   int
	running *lookup
}

type lookup struct {
	begun time.Time
	done  chan struct{}
	err   error
}

// dial connects to the first address that takes a connection. With takesTurns, each call begins with another one.
func (a *addresses) dial(ctx context.Context, address string, takesTurns bool) (conn net.Conn, err error) {
	dialer := net.Dialer{Timeout: connectMax}
	host, port, _ := net.SplitHostPort(address)
	// A redirect may lead to another host.
	if _, err := netip.ParseAddr(host); err == nil || host != a.host {
		return dialer.DialContext(ctx, "tcp", address)
	}
	found, err := a.resolve(ctx, takesTurns)
	for _, ip := range found {
		dialer.Timeout = connectMax / time.Duration(len(found))
		if conn, err = dialer.DialContext(ctx, "tcp", net.JoinHostPort(ip.String(), port)); err == nil {
			break
		}
	}
	return conn, err
}

func (a *addresses) resolve(ctx context.Context, takesTurns bool) ([]netip.Addr, error) {
	a.mu.Lock()
	if a.running == nil {
		a.running = &lookup{begun: time.Now(), done: make(chan struct{})}
		go a.lookUp(a.running)
	}
	running := a.running
	var timeout <-chan time.Time
	if len(a.known) > 0 {
		timeout = time.After(lookupWaitMax - time.Since(running.begun))
	}
	a.mu.Unlock()

	select {
	case <-running.done:
	case <-timeout:
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.known) == 0 {
		return nil, running.err
	}
	if !takesTurns {
		return a.known, nil
	}
	a.turns++
	return rotated(a.known, a.turns-1), nil
}

func (a *addresses) lookUp(running *lookup) {
	found, err := net.DefaultResolver.LookupNetIP(context.Background(), "ip", a.host)
	a.mu.Lock()
	defer a.mu.Unlock()
	if err == nil {
		for index, ip := range found {
			found[index] = ip.Unmap()
		}
		// Resolvers shuffle their answers, but known addresses keep their order.
		kept := slices.DeleteFunc(slices.Clone(a.known), func(ip netip.Addr) bool { return !slices.Contains(found, ip) })
		a.known = append(kept, slices.DeleteFunc(found, func(ip netip.Addr) bool { return slices.Contains(kept, ip) })...)
	}
	a.running, running.err = nil, err
	close(running.done)
}

// rotate makes the next address the first, and returns whether there is another one.
func (a *addresses) rotate() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.known = rotated(a.known, 1)
	return len(a.known) > 1
}

// prefer makes this address the first, and returns whether another one was.
func (a *addresses) prefer(ip netip.Addr) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	index := max(slices.Index(a.known, ip), 0)
	a.known = rotated(a.known, index)
	return index > 0
}

// rotated returns a new slice, because dials may be reading the old one.
func rotated(ips []netip.Addr, steps int) []netip.Addr {
	steps %= max(len(ips), 1)
	return slices.Concat(ips[steps:], ips[:steps])
}
