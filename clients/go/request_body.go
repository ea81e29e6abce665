package onceward

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"reflect"
)

var errBodyGone = errors.New("the body of the request is gone, or a part of it: put Idempotency before the middleware that " +
	"reads it, or let that restore the request's Body and ContentLength")

// readBody returns the bytes that stand for the body, and lets the handler read it again. r must be a copy.
//
// If earlier middleware has kept some of the body, what is left can be the same for different requests. That is an error.
func readBody(r *http.Request, bytesMax int64) ([]byte, error) {
	if r.ContentLength > bytesMax {
		return nil, &http.MaxBytesError{Limit: bytesMax}
	} else if r.Body == nil {
		r.Body = http.NoBody
	}
	wasRead, isKnown := wereChunksRead(reflect.ValueOf(r.Body))
	body, err := io.ReadAll(http.MaxBytesReader(nil, r.Body, bytesMax))
	if len(body) == 0 && len(r.PostForm) > 0 && r.MultipartForm == nil {
		// Earlier middleware has parsed the form, as for a CSRF token.
		return []byte(r.PostForm.Encode()), nil
	} else if errors.Is(err, http.ErrBodyReadAfterClose) || (err == nil && (wasRead || (!isKnown && isRemainder(r, body)))) {
		return nil, errBodyGone
	}
	r.Body = io.NopCloser(bytes.NewReader(body))
	return body, err
}

// isRemainder returns whether these bytes look like what another reader has left of the body.
func isRemainder(r *http.Request, body []byte) bool {
	// A decoder stops before the line break at the end.
	isBlank := len(bytes.TrimSpace(body)) == 0
	if r.ContentLength < 0 {
		return isBlank || r.MultipartForm != nil
	}
	// Middleware that decompresses a body often leaves its length as it is.
	return int64(len(body)) < r.ContentLength && (isBlank || r.Header.Get("Content-Encoding") == "")
}

// wereChunksRead looks into net/http's reader of a chunked body, because no method tells whether somebody has read from it.
// isKnown is false for any other reader.
func wereChunksRead(reader reflect.Value) (wasRead, isKnown bool) {
	for reader.Kind() == reflect.Interface || reader.Kind() == reflect.Pointer {
		reader = reader.Elem()
	}
	if reader.Kind() != reflect.Struct {
		return false, false
	}
	switch reader.Type().PkgPath() + "." + reader.Type().Name() {
	case "net/http.maxBytesReader":
		return wereChunksRead(reader.FieldByName("r"))
	case "net/http.expectContinueReader":
		return wereChunksRead(reader.FieldByName("readCloser"))
	case "net/http.body":
		return wereChunksRead(reader.FieldByName("src"))
	case "net/http/internal.chunkedReader":
		// It is within a chunk, before or behind a chunk's line break, or at the end.
		for _, name := range [...]string{"n", "checkEnd", "buf", "err"} {
			field := reader.FieldByName(name)
			if !field.IsValid() {
				return false, false
			}
			wasRead = wasRead || !field.IsZero()
		}
		return wasRead, true
	}
	return false, false
}
