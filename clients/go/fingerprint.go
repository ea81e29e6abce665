package onceward

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"io"
	"mime"
	"net/http"
	"strings"
)

var errBodyGone = errors.New("the body of the request is gone: put Idempotency before the middleware that reads it")

// readBody returns the bytes that stand for the body, and lets the handler read it again. r must be a copy.
func readBody(r *http.Request, bytesMax int64) ([]byte, error) {
	if r.ContentLength > bytesMax {
		return nil, &http.MaxBytesError{Limit: bytesMax}
	} else if r.Body == nil {
		return nil, nil
	}
	body, err := io.ReadAll(http.MaxBytesReader(nil, r.Body, bytesMax))
	switch {
	case len(body) == 0 && len(r.PostForm) > 0 && r.MultipartForm == nil:
		// Earlier middleware has parsed the form, as for a CSRF token.
		return []byte(r.PostForm.Encode()), nil
	case errors.Is(err, http.ErrBodyReadAfterClose), err == nil && (r.MultipartForm != nil || r.ContentLength > 0) && len(body) == 0:
		return nil, errBodyGone
	}
	r.Body = io.NopCloser(bytes.NewReader(body))
	return body, err
}

// fingerprintOf hashes what makes a request the same as its retry. own replaces the query and the body, unless it is nil.
func fingerprintOf(r *http.Request, scope string, body, own []byte) string {
	// A router may have cut a prefix off the URL.
	target := r.RequestURI
	if !strings.HasPrefix(target, "/") {
		target = r.URL.RequestURI()
	}
	parts := [][]byte{body}
	if own != nil {
		target, _, _ = strings.Cut(target, "?")
		parts[0] = own
	} else if kind, parameters, _ := mime.ParseMediaType(r.Header.Get("Content-Type")); strings.HasPrefix(kind, "multipart/") && parameters["boundary"] != "" {
		// Libraries draw a new boundary for each upload.
		parts = bytes.Split(body, []byte("--"+parameters["boundary"]))
	}
	return digest(append([][]byte{[]byte(scope), []byte(r.Method), []byte(target)}, parts...)...)
}

// digest puts its length before each part, so that different parts never give the same bytes.
func digest(parts ...[]byte) string {
	hash := sha256.New()
	for _, part := range parts {
		hash.Write(binary.BigEndian.AppendUint64(nil, uint64(len(part))))
		hash.Write(part)
	}
	return hex.EncodeToString(hash.Sum(nil))
}
