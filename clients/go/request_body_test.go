package onceward_test

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"onceward"
)

// A transfer is a way in which a body arrives.
type transfer struct {
	isChunked, isHTTP2, expectsContinue bool
}

var transfers = []transfer{{}, {isChunked: true}, {isChunked: true, expectsContinue: true}, {isHTTP2: true}, {isChunked: true, isHTTP2: true}}

// behind serves a keyed handler behind other middleware. The function that it returns posts a body with the key "k", and
// gives the status.
func (way transfer) behind(t *testing.T, earlier func(*http.Request)) func(body string, headers ...string) int {
	client, _ := loggingClient()
	app := client.Idempotency(onceward.IdempotencyOptions{Account: newUser()})(counting())
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		earlier(r)
		app.ServeHTTP(w, r)
	}))
	server.EnableHTTP2 = way.isHTTP2
	server.StartTLS()
	t.Cleanup(server.Close)
	return func(body string, headers ...string) int {
		request := post(server.URL, body, append(headers, "Idempotency-Key", "k")...)
		if way.isChunked {
			request.ContentLength, request.Body = -1, io.NopCloser(strings.NewReader(body))
		}
		if way.expectsContinue {
			request.Header.Set("Expect", "100-continue")
		}
		response := must(server.Client().Do(request))
		defer response.Body.Close()
		return response.StatusCode
	}
}

func TestWhatIsLeftOfABodyIsNoFingerprint(t *testing.T) {
	const payment = `{"amount": 5, "to": "ann"}` + "\n"
	read := func(count int) func(*http.Request) {
		return func(r *http.Request) { must(io.ReadFull(r.Body, make([]byte, count))) }
	}
	for name, earlier := range map[string]func(*http.Request){
		"read":    func(r *http.Request) { must(io.ReadAll(r.Body)) },
		"decoded": func(r *http.Request) { must(0, json.NewDecoder(r.Body).Decode(new(any))) },
		"wrapped": func(r *http.Request) {
			r.Body = io.NopCloser(r.Body)
			read(len(payment) - 1)(r)
		},
		"removed": func(r *http.Request) { r.Body = nil },
		"begun": func(r *http.Request) {
			r.Body = http.MaxBytesReader(nil, r.Body, 100)
			read(12)(r)
		},
	} {
		for _, way := range transfers {
			// HTTP/2 has no count of what was read from a body without a length.
			if name == "begun" && way.isHTTP2 && way.isChunked {
				continue
			}
			if status := way.behind(t, earlier)(payment); status != http.StatusServiceUnavailable {
				t.Errorf("%s, %+v: got %d", name, way, status)
			}
		}
	}
}

func TestAParsedFormCountsAndAParsedUploadIsRefused(t *testing.T) {
	const upload = "--b\r\nContent-Disposition: form-data; name=amount\r\n\r\n5\r\n--b--\r\n"
	for _, way := range transfers {
		send := way.behind(t, func(r *http.Request) { r.FormValue("csrf") })
		form := func(body string) int { return send(body, "Content-Type", "application/x-www-form-urlencoded") }
		same(t, []any{200, 200, 422}, form("amount=5"), form("amount=5"), form("amount=500"))
		same(t, []any{503}, send(upload+strings.Repeat("epilogue", 1000), "Content-Type", "multipart/form-data; boundary=b"))
	}
}

func TestABodyThatIsUnreadRestoredOrDecompressedCounts(t *testing.T) {
	zipped := func(body string) string {
		var buffer bytes.Buffer
		writer := gzip.NewWriter(&buffer)
		must(writer.Write([]byte(body)))
		must(0, writer.Close())
		return buffer.String()
	}
	for _, way := range transfers {
		for _, earlier := range []func(*http.Request){
			func(*http.Request) {},
			func(r *http.Request) { r.Body = io.NopCloser(bytes.NewReader(must(io.ReadAll(r.Body)))) },
			func(r *http.Request) { r.Body = must(gzip.NewReader(r.Body)) },
		} {
			send := way.behind(t, earlier)
			pay := func(amount string) int { return send(zipped(amount), "Content-Encoding", "gzip") }
			same(t, []any{200, 200, 422}, pay("5"), pay("5"), pay("500"))
		}
		if !way.isHTTP2 || !way.isChunked {
			same(t, []any{200}, way.behind(t, func(*http.Request) {})(""))
		}
	}
}

func TestAFingerprintOfYourOwnSeesTheFormAndLeavesTheBody(t *testing.T) {
	amount := func(r *http.Request, _ []byte) []byte {
		must(io.ReadAll(r.Body))
		return []byte("amount " + r.PostForm.Get("amount"))
	}
	for kind, format := range map[string]string{
		"application/x-www-form-urlencoded": "amount=%d",
		"multipart/form-data; boundary=b":   "--b\r\nContent-Disposition: form-data; name=amount\r\n\r\n%d\r\n--b--\r\n",
	} {
		url, _ := keyed(t, onceward.IdempotencyOptions{Fingerprint: amount}, func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprint(w, r.FormValue("amount"))
		})
		pay := func(amount int) string {
			return told(post(url, fmt.Sprintf(format, amount), "Idempotency-Key", "k", "Content-Type", kind))
		}
		same(t, []any{"200 5", "200 5", "422 fingerprint_mismatch"}, pay(5), pay(5), pay(500))
	}
}
