package onceward

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"reflect"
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
	wasRead := watch(reflect.ValueOf(r.Body), r.ContentLength)
	body, err := io.ReadAll(http.MaxBytesReader(nil, r.Body, bytesMax))
	if len(body) == 0 && len(r.PostForm) > 0 && r.MultipartForm == nil {
		// Earlier middleware has parsed the form, as for a CSRF token.
		return []byte(r.PostForm.Encode()), bodyWhole, nil
	} else if err != nil && !errors.Is(err, http.ErrBodyReadAfterClose) {
		return nil, bodyWhole, err
	}
	r.Body = io.NopCloser(bytes.NewReader(body))
	if wasRead == nil {
		return body, guessState(r, body), nil
	} else if wasRead(int64(len(body))) {
		return nil, bodyGone, nil
	}
	return body, bodyWhole, nil
}

// guessState judges a body by its headers, for a reader that is not net/http's.
func guessState(r *http.Request, body []byte) bodyState {
	// A decoder stops before the line break at the end.
	isBlank := len(bytes.TrimSpace(body)) == 0
	isShort := int64(len(body)) < r.ContentLength
	// Middleware that decompresses a body often leaves ContentLength as it is, with or without these headers.
	mayBeDecoded := r.Header.Get("Content-Encoding") != "" || r.Header.Get("Content-Length") == ""
	switch {
	case r.ContentLength < 0 && (isBlank || r.MultipartForm != nil):
		return bodyUncertain
	case isShort && isBlank && !mayBeDecoded:
		return bodyGone
	case isShort && (isBlank || !mayBeDecoded):
		return bodyUncertain
	}
	return bodyWhole
}

// watch looks into net/http's readers of a body, because no method tells whether somebody has read from one. It returns nil
// for any other reader. Call the result once you have read to the end, with the number of bytes that were left.
func watch(reader reflect.Value, length int64) (wasRead func(left int64) bool) {
	if reader = structIn(reader); !reader.IsValid() {
		return nil
	}
	switch reader.Type().PkgPath() + "." + reader.Type().Name() {
	case "io.nopCloser", "io.nopCloserWriterTo":
		return watch(reader.FieldByName("Reader"), length)
	case "net/http.maxBytesReader":
		return watch(reader.FieldByName("r"), length)
	case "net/http.expectContinueReader":
		return watch(reader.FieldByName("readCloser"), length)
	case "net/http.body":
		if length >= 0 {
			return func(left int64) bool { return left < length }
		}
		return watch(reader.FieldByName("src"), length)
	case "net/http/internal.chunkedReader":
		// It is within a chunk, or before or behind a chunk's line break. The end of an empty body sets none of these.
		isBegun := false
		for _, name := range [...]string{"n", "checkEnd", "buf"} {
			field := reader.FieldByName(name)
			if !field.IsValid() {
				return nil
			}
			isBegun = isBegun || !field.IsZero()
		}
		return func(int64) bool { return isBegun }
	case "net/http.http2requestBody", "golang.org/x/net/http2.requestBody":
		if stream := structIn(reader.FieldByName("stream")); stream.IsValid() && stream.FieldByName("bodyBytes").CanInt() {
			// The connection's goroutine counts these bytes until the body has ended.
			return func(left int64) bool { return stream.FieldByName("bodyBytes").Int() > left }
		}
	}
	return nil
}

// structIn follows interfaces and pointers. It returns the zero Value if they lead to no struct.
func structIn(value reflect.Value) reflect.Value {
	for value.Kind() == reflect.Interface || value.Kind() == reflect.Pointer {
		value = value.Elem()
	}
	if value.Kind() != reflect.Struct {
		return reflect.Value{}
	}
	return value
}
