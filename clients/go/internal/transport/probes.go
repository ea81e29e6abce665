package transport

import (
	"context"
	"net"
	"net/http"
	"net/http/httptrace"
	"time"
)

// timeoutSteps is the number of steps of a timeout. A stall of the process uses up only one of them.
const timeoutSteps = 5

// waitWhileRunning waits for this much time in which the process could have received a response. It returns false if the context
// ends first.
func waitWhileRunning(ctx context.Context, duration time.Duration) bool {
	for range timeoutSteps {
		if !Sleep(ctx, duration/timeoutSteps) {
			return false
		}
	}
	return true
}

// startProbes asks the URL on new connections whether any node is alive, until one responds or the URL is down.
func (n *node) startProbes() {
	if !n.health.setProbed(true) {
		return
	}
	responses := n.health.responses.Load()
	go func() {
		defer n.health.setProbed(false)
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		var open []chan *failure
		for n.health.responses.Load() == responses {
			// Probes count in the order in which they were sent, so quick failures don't outrun a slow response.
			if len(open) > 0 && len(open[0]) > 0 {
				if failed := <-open[0]; failed == nil || !n.health.noteMiss(failed) {
					return
				}
				open = open[1:]
				continue
			}
			timeout, pause, isNeeded := n.health.nextProbe()
			if !isNeeded {
				return
			}
			if len(open) < probesOpenMax {
				outcome := make(chan *failure, 1)
				open = append(open, outcome)
				go func() { outcome <- n.probe(ctx, timeout) }()
			}
			time.Sleep(pause)
		}
	}()
}

func (n *node) probe(ctx context.Context, timeout time.Duration) *failure {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		waitWhileRunning(ctx, timeout)
		cancel()
	}()
	var remote net.Addr
	trace := &httptrace.ClientTrace{GotConn: func(got httptrace.GotConnInfo) { remote = got.Conn.RemoteAddr() }}
	request, err := n.request(httptrace.WithClientTrace(ctx, trace), &Call{Method: http.MethodGet, Path: "/livez"}, requestOptions{timeout: timeout})
	if err != nil {
		return failureOfError(err)
	}
	request.Close = true
	response, err := n.pool.forProbes.Do(request)
	if err != nil && ctx.Err() != nil {
		return failureOfTimeout(timeout)
	} else if err != nil {
		return failureOfError(err)
	}
	response.Body.Close()
	if isProxyError(response) {
		return failureOfStatus(&Response{Status: response.StatusCode, Header: response.Header})
	}
	n.pool.prefer(remote)
	n.health.markAlive()
	return nil
}
