package transport

import (
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// A cause says why a try got no final response, and so whether the node or this process is to blame.
type cause int

const (
	// unreachable: the node refuses connections, or there is no route to it.
	unreachable cause = iota
	// broken: a connection ended without a response. Another one may work.
	broken
	// serverError: a node or a proxy has responded with 5xx, or has shed the call.
	serverError
	timedOut
	// own: this process lacks something or is set up wrongly, which says nothing about the node.
	own
	queueFull
	// noToken: the user's function for the token has failed.
	noToken
	// abandoned: the caller's context has ended.
	abandoned
)

type failure struct {
	cause          cause
	reason         string
	retryAfter     time.Duration
	mayHaveApplied bool
}

func failureOfTimeout(timeout time.Duration) *failure {
	return &failure{cause: timedOut, reason: fmt.Sprint("no response within ", timeout), mayHaveApplied: true}
}

func failureOfStatus(response *Response) *failure {
	reason := fmt.Sprint("status ", response.Status, " from a proxy")
	if response.IsFromNode {
		reason = fmt.Sprintf("status %d: %.300s", response.Status, response.Body)
	}
	mayHaveApplied := response.Status >= 500 && response.Status != http.StatusServiceUnavailable
	return &failure{serverError, reason, parseRetryAfter(response.Header.Get("Retry-After")), mayHaveApplied}
}

// parseRetryAfter reads seconds or a date.
func parseRetryAfter(value string) time.Duration {
	const waitMax = math.MaxInt32 * time.Second
	if date, err := http.ParseTime(value); err == nil {
		return min(max(time.Until(date), 0), waitMax)
	}
	seconds, _ := strconv.ParseUint(value, 10, 31)
	return time.Duration(seconds) * time.Second
}

// failureOfError blames the node only for what is known to come from the other side.
func failureOfError(err error) *failure {
	if wrapper := (*url.Error)(nil); errors.As(err, &wrapper) {
		err = wrapper.Err
	}
	failed := &failure{cause: own, reason: err.Error(), mayHaveApplied: true}
	var lookup *net.DNSError
	var operation *net.OpError
	errors.As(err, &operation)
	switch {
	case errors.As(err, &lookup):
		failed.mayHaveApplied = false
		// A resolver that can't open a socket may report that the name doesn't exist.
		if socket, err := net.ListenPacket("udp", "127.0.0.1:0"); err == nil {
			failed.cause = unreachable
			socket.Close()
		}
	case operation != nil && (operation.Op == "dial" || operation.Op == "proxyconnect"):
		failed.mayHaveApplied = false
		if operation.Timeout() {
			failed.cause = timedOut
		} else if !isAny(err, syscall.EMFILE, syscall.ENFILE, syscall.EADDRNOTAVAIL, syscall.ENOBUFS, syscall.ENOMEM, syscall.EACCES, syscall.EPERM) {
			failed.cause = unreachable
		}
	case operation != nil && (operation.Op == "read" || operation.Op == "write"),
		isAny(err, io.EOF, io.ErrUnexpectedEOF, net.ErrClosed),
		// net/http exports neither of these errors.
		strings.Contains(failed.reason, "server closed idle connection"),
		strings.Contains(failed.reason, "TLS handshake timeout"):
		failed.cause = broken
	case strings.Contains(failed.reason, "malformed HTTP"):
		failed.reason += "; a node with TLS needs https://"
	}
	return failed
}

func isAny(err error, targets ...error) bool {
	for _, target := range targets {
		if errors.Is(err, target) {
			return true
		}
	}
	return false
}
