package onceward

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"io"
	"mime"
	"net/http"
	"strings"
)

// parsedCopy returns the request for the option Fingerprint. Its form has the values of the body, and reading its body
// leaves the handler's alone.
func parsedCopy(r *http.Request, body []byte) *http.Request {
	parsed := r.Clone(r.Context())
	parsed.Body = io.NopCloser(bytes.NewReader(body))
	// This parses other forms too. With room for the whole body, it writes no files.
	_ = parsed.ParseMultipartForm(int64(len(body)))
	parsed.Body = io.NopCloser(bytes.NewReader(body))
	return parsed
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
