package onceward

import (
	"fmt"
	"maps"
	"net/http"
	"strconv"
	"time"
)

// A reply is a whole response. The middleware's errors have the statuses and codes of a gate's.
type reply struct {
	status int
	header http.Header
	body   []byte
}

// send keeps the headers that earlier middleware has set, unless the reply has the same.
func (r reply) send(w http.ResponseWriter) {
	maps.Copy(w.Header(), r.header.Clone())
	w.WriteHeader(r.status)
	// A client that has left needs no reply.
	_, _ = w.Write(r.body)
}

// A problem is an error in the format of RFC 9457.
type problem struct {
	Type         string `json:"type"`
	Title        string `json:"title"`
	Status       int    `json:"status"`
	Detail       string `json:"detail"`
	Code         string `json:"code"`
	RetryAfterMs *int64 `json:"retry_after_ms,omitempty"`
	Reason       string `json:"reason,omitempty"`
}

// retryAfter advises a wait, unless that is [Never].
func (p problem) retryAfter(wait time.Duration) problem {
	if ms := wait.Milliseconds(); wait != Never {
		p.RetryAfterMs = &ms
	}
	return p
}

func (p problem) reply() reply {
	p.Type, p.Title = "about:blank", http.StatusText(p.Status)
	if p.Status == statusClientClosedRequest {
		p.Title = "Client Closed Request"
	}
	header := http.Header{"Content-Type": {"application/problem+json"}}
	if p.RetryAfterMs != nil {
		header.Set("Retry-After", strconv.FormatInt(max((*p.RetryAfterMs+999)/1000, 1), 10))
	}
	body, _ := marshal(p)
	return reply{p.Status, header, body}
}

func problemOf(status int, code, format string, values ...any) problem {
	return problem{Status: status, Code: code, Detail: fmt.Sprintf(format, values...)}
}

func invalid(format string, values ...any) problem {
	return problemOf(http.StatusBadRequest, "invalid_request", format, values...)
}

func unavailable(reason string) problem {
	return problemOf(http.StatusServiceUnavailable, "unavailable", "not applied: %s", reason).retryAfter(time.Second)
}

func inProgress(keyHeader string) problem {
	const detail = "a request is outstanding for this %s: send yours again to get its answer"
	return problemOf(http.StatusConflict, "in_progress", detail, keyHeader).retryAfter(time.Second)
}

// statusClientClosedRequest is nginx's status for a hang-up. It keeps those out of an app's count of server errors.
const statusClientClosedRequest = 499

var callerLeft = problemOf(statusClientClosedRequest, "unavailable", "not applied: the request was cancelled")

var handlerFailed = problemOf(http.StatusInternalServerError, "handler_failed", "the handler failed while it was running")

func tooMany(decision Decision) problem {
	cause := "too many requests"
	switch decision.Reason {
	case "rate":
		cause = fmt.Sprintf("the rate limit of %d is used up", decision.Limit)
	case "quota":
		cause = fmt.Sprintf("the quota of %d is used up", decision.Limit)
	case "slots":
		cause = fmt.Sprintf("all %d slots are in use", decision.Limit)
	case "no_plan":
		cause = "the key has no plan, or is blocked"
	case "banned":
		cause = "the key is banned"
	}
	refusal := problemOf(http.StatusTooManyRequests, "rate_limited", "%s; %s", cause, adviceToWait(decision.RetryAfter))
	refusal.Reason = decision.Reason
	return refusal.retryAfter(decision.RetryAfter)
}

func adviceToWait(wait time.Duration) string {
	if wait == Never {
		return "asking again does not help"
	}
	for _, name := range [...]string{"day", "hour", "minute", "second"} {
		if unit := units[name]; wait >= 2*unit {
			return fmt.Sprintf("ask again in about %d %ss", wait.Round(unit)/unit, name)
		}
	}
	return fmt.Sprintf("ask again in %d ms", wait.Milliseconds())
}
