package onceward

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"mime"
	"net/http"
	"strings"
)

const bodyAdvice = "put Idempotency before the middleware that reads or wraps it, or let that restore the request's Body and ContentLength"

var errBodyGone = errors.New("the body of the request is gone, or a part of it: " + bodyAdvice)

// A bodyState says whether earlier middleware has kept some of a body. What is left can be the same for different requests.
type bodyState int

const (
	bodyWhole bodyState = iota
	// bodyUncertain: a valid request can look the same as one whose body is gone.
	bodyUncertain
	bodyGone
)

// readBody returns the bytes that stand for the body, and lets the handler read it again. r must be a copy.
func readBody(r *http.Request, bytesMax int64) ([]byte, bodyState, error) {
	if r.ContentLength > bytesMax {
		return nil, bodyWhole, &http.MaxBytesError{Limit: bytesMax}
	} else if r.Body == nil {
		r.Body = http.NoBody
	}
	body, err := io.ReadAll(http.MaxBytesReader(nil, r.Body, bytesMax))
	if len(body) == 0 && len(r.PostForm) > 0 && r.MultipartForm == nil {
		// Earlier middleware has parsed the form, as for a CSRF token.
		return []byte(r.PostForm.Encode()), bodyWhole, nil
	} else if err != nil && !errors.Is(err, http.ErrBodyReadAfterClose) {
		return nil, bodyWhole, err
	}
	r.Body = io.NopCloser(bytes.NewReader(body))
	return body, stateOf(r, body), nil
}

// stateOf judges a body by its length, or else by its content. No reader tells whether somebody has read from it.
func stateOf(r *http.Request, body []byte) bodyState {
	// A decoder stops before the line break at the end.
	isBlank := len(bytes.TrimSpace(body)) == 0
	isShort, isEncoded := int64(len(body)) < r.ContentLength, r.Header.Get("Content-Encoding") != ""
	// Middleware that decompresses a body often leaves ContentLength as it is, with or without these headers.
	isLengthExact := !isEncoded && r.Header.Get("Content-Length") != ""
	switch {
	case r.ContentLength >= 0 && !isShort:
		return bodyWhole
	case isShort && isLengthExact && isBlank:
		return bodyGone
	case isShort && isLengthExact, isBlank, r.MultipartForm != nil:
		return bodyUncertain
	case (isShort || !isEncoded) && isJSON(r) && !json.Valid(body):
		return bodyUncertain
	}
	return bodyWhole
}

func isJSON(r *http.Request) bool {
	kind, _, _ := mime.ParseMediaType(r.Header.Get("Content-Type"))
	return kind == "application/json" || strings.HasSuffix(kind, "+json")
}
