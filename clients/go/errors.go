package onceward

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"unicode/utf8"

	"onceward/internal/transport"
)

// ErrUnavailable means that no node gave a final response in time. The call may or may not have taken effect. If the
// call's context has ended, the error also matches that context's error.
var ErrUnavailable = transport.ErrUnavailable

// These are the codes that an [Error] can have. docs/api.md says which call gives which.
const (
	CodeAlreadyCompleted    = "already_completed"
	CodeAnswerNotKept       = "answer_not_kept"
	CodeConflict            = "conflict"
	CodeCostExceedsBurst    = "cost_exceeds_burst"
	CodeEventTypeExists     = "event_type_exists"
	CodeFenced              = "fenced"
	CodeFingerprintMismatch = "fingerprint_mismatch"
	CodeForbidden           = "forbidden"
	CodeInProgress          = "in_progress"
	CodeIndeterminate       = "indeterminate"
	CodeInvalidRequest      = "invalid_request"
	CodeLimitReached        = "limit_reached"
	CodeMethodNotAllowed    = "method_not_allowed"
	CodeMissingPayload      = "missing_payload"
	CodeNotFound            = "not_found"
	CodePreconditionFailed  = "precondition_failed"
	CodeRateLimited         = "rate_limited"
	CodeTooLarge            = "too_large"
	CodeUnauthorized        = "unauthorized"
)

// An Error is a refusal that no retry changes.
type Error struct {
	Status int
	// Code is one of the constants like [CodeIndeterminate]. It is empty if a proxy has refused the call.
	Code   string
	Detail string
	// fields names the parts of the request that are wrong.
	fields []string
}

func (e *Error) Error() string {
	return fmt.Sprintf("onceward: %d %s: %s", e.Status, e.Code, e.Detail)
}

func errorOf(response *transport.Response) *Error {
	var body struct {
		Code   string
		Detail json.RawMessage
		Errors []struct{ Field string }
	}
	// The body of a proxy need not be JSON.
	_ = json.Unmarshal(response.Body, &body)
	refusal := &Error{Status: response.Status, Code: body.Code}
	// Below /api/v1, the detail can be a list.
	if json.Unmarshal(body.Detail, &refusal.Detail) != nil {
		refusal.Detail = fmt.Sprintf("%.500s", response.Body)
	}
	for _, wrong := range body.Errors {
		refusal.fields = append(refusal.fields, wrong.Field)
	}
	return refusal
}

// refusalIn returns an empty refusal if err has none.
func refusalIn(err error) *Error {
	refusal := &Error{}
	errors.As(err, &refusal)
	return refusal
}

// blames returns whether one of these fields is wrong, or a part of it.
func (e *Error) blames(names ...string) bool {
	return slices.ContainsFunc(e.fields, func(field string) bool {
		name, _, _ := strings.Cut(field, ".")
		return slices.Contains(names, name)
	})
}

// checkText refuses what JSON would change, because two different values would then be the same.
func checkText(field, value string) error {
	if utf8.ValidString(value) {
		return nil
	}
	return &Error{http.StatusBadRequest, CodeInvalidRequest, fmt.Sprintf("%s must be UTF-8, not %.100q", field, value), []string{field}}
}

// require panics at a mistake in the options of a middleware.
func require(holds bool, format string, values ...any) {
	if !holds {
		panic("onceward: " + fmt.Sprintf(format, values...))
	}
}
