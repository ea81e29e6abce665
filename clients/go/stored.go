package onceward

import (
	"encoding/base64"
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"unicode/utf8"
)

const (
	// storedBytesMax is the largest body that a cluster keeps.
	storedBytesMax = 256 << 10
	// A stored response has notKeptHeader if only the fact that there was one is kept. Gates use the same name.
	notKeptHeader = "onceward-answer-not-kept"
	// JSON has only text. If a header is not UTF-8, the values of all are stored as Latin-1, and latin1Header says so.
	latin1Header = "onceward-latin1"
)

// These headers are for one client, one connection or one moment.
var unstoredHeaders = []string{
	"connection", "content-length", "date", "keep-alive", "set-cookie", "traceparent", "tracestate", "trailer", "transfer-encoding", "x-request-id",
}

// A storedResponse is a response as the cluster and receipts store it.
type storedResponse struct {
	Status       int                     `json:"status"`
	Headers      map[string]headerValues `json:"headers"`
	Body         string                  `json:"body,omitempty"`
	BodyEncoding string                  `json:"body_encoding,omitempty"`
}

// headerValues is a string or a list of strings in JSON.
type headerValues []string

func (v headerValues) MarshalJSON() ([]byte, error) {
	if len(v) == 1 {
		return marshal(v[0])
	}
	return marshal([]string(v))
}

func (v *headerValues) UnmarshalJSON(data []byte) error {
	if data[0] == '"' {
		*v = headerValues{""}
		return json.Unmarshal(data, &(*v)[0])
	}
	return json.Unmarshal(data, (*[]string)(v))
}

func (v headerValues) converted(convert func(string) string) (values headerValues) {
	for _, value := range v {
		values = append(values, convert(value))
	}
	return values
}

func fromLatin1(raw string) string {
	var text []rune
	for _, char := range []byte(raw) {
		text = append(text, rune(char))
	}
	return string(text)
}

func toLatin1(text string) string {
	var raw []byte
	for _, char := range text {
		raw = append(raw, byte(char))
	}
	return string(raw)
}

// notKept stands for a response that can't be stored.
func notKept(status int) storedResponse {
	if status < 100 || status > 599 {
		status = http.StatusInternalServerError
	}
	return storedResponse{Status: status, Headers: map[string]headerValues{notKeptHeader: {"true"}}}
}

func (s *storedResponse) isNotKept() bool {
	return s.Headers[notKeptHeader] != nil
}

func isStoredHeader(lowerName string) bool {
	return !slices.Contains(unstoredHeaders, lowerName) && !strings.HasPrefix(lowerName, "onceward-") &&
		!strings.HasPrefix(lowerName, "ratelimit") && !strings.HasPrefix(lowerName, "trailer:")
}

func toStored(response reply) storedResponse {
	stored := storedResponse{Status: response.status, Headers: map[string]headerValues{}, Body: string(response.body)}
	isText := true
	for name, values := range response.header {
		if name = strings.ToLower(name); isStoredHeader(name) && len(values) > 0 {
			isText = isText && utf8.ValidString(strings.Join(values, ","))
			stored.Headers[name] = append(stored.Headers[name], values...)
		}
	}
	if !isText {
		for name, values := range stored.Headers {
			stored.Headers[name] = values.converted(fromLatin1)
		}
		stored.Headers[latin1Header] = headerValues{"true"}
	}
	if !utf8.Valid(response.body) {
		stored.Body, stored.BodyEncoding = base64.StdEncoding.EncodeToString(response.body), "base64"
	}
	return stored
}

func (s *storedResponse) bytes() ([]byte, error) {
	if s.BodyEncoding == "base64" {
		return base64.StdEncoding.DecodeString(s.Body)
	}
	return []byte(s.Body), nil
}

// replay returns what a retry gets. What the response said to the web pages of another origin is left out.
func (s *storedResponse) replay(origin string) (replay reply, ok bool) {
	body, err := s.bytes()
	// A status of 1xx would be sent as an interim response.
	if s.isNotKept() || err != nil || s.Status < 200 {
		return reply{}, false
	}
	header := http.Header{}
	// A person may have settled the key with any headers.
	for name, values := range s.Headers {
		if isStoredHeader(strings.ToLower(name)) {
			if s.Headers[latin1Header] != nil {
				values = values.converted(toLatin1)
			}
			header[http.CanonicalHeaderKey(name)] = slices.Clone(values)
		}
	}
	if allowed := header.Get("Access-Control-Allow-Origin"); allowed != "*" && (allowed != origin || origin == "") {
		for name := range header {
			if strings.HasPrefix(name, "Access-Control-") {
				delete(header, name)
			}
		}
	}
	header.Set("Cache-Control", "no-store")
	header.Set("Idempotent-Replayed", "true")
	return reply{s.Status, header, body}, true
}
