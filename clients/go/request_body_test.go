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

// opaque hides net/http's reader.
type opaque struct{ io.ReadCloser }

func wrap(r *http.Request)    { r.Body = opaque{r.Body} }
func drain(r *http.Request)   { must(io.ReadAll(r.Body)) }
func restore(r *http.Request) { r.Body = io.NopCloser(bytes.NewReader(must(io.ReadAll(r.Body)))) }

func TestWhatIsLeftOfABodyIsNoFingerprint(t *testing.T) {
	const payment = `{"amount": 5, "to": "ann"}` + "\n"
	read := func(r *http.Request, count int) { must(io.ReadFull(r.Body, make([]byte, count))) }
	// A request is refused if its body is certainly gone. Otherwise it runs, and is never replayed.
	refused, doubted := []any{503, 503}, []any{200, 422}
	for name, each := range map[string]struct {
		earlier                   func(*http.Request)
		withLength, withoutLength []any
	}{
		"read":    {drain, refused, doubted},
		"decoded": {func(r *http.Request) { must(0, json.NewDecoder(r.Body).Decode(new(any))) }, refused, doubted},
		"begun":   {func(r *http.Request) { r.Body = http.MaxBytesReader(nil, r.Body, 100); read(r, 12) }, doubted, doubted},
		"encoded": {func(r *http.Request) { r.Header.Del("Content-Length"); read(r, 12) }, doubted, doubted},
		"wrapped": {func(r *http.Request) { r.Body = io.NopCloser(r.Body); read(r, len(payment)-1) }, refused, doubted},
		"hidden":  {func(r *http.Request) { wrap(r); read(r, len(payment)-1) }, refused, doubted},
		"closed":  {func(r *http.Request) { wrap(r); drain(r); r.Body.Close() }, refused, doubted},
		"removed": {func(r *http.Request) { r.Body = nil }, refused, doubted},
	} {
		for _, way := range transfers {
			t.Run(fmt.Sprintf("%s %+v", name, way), func(t *testing.T) {
				send, want := way.behind(t, each.earlier), each.withLength
				if way.isChunked {
					want = each.withoutLength
				}
				same(t, want, send(payment, "Content-Type", "application/json"), send(payment, "Content-Type", "application/json"))
			})
		}
	}
}

func TestAnEmptyBodyIsNeverRefused(t *testing.T) {
	for name, earlier := range map[string]func(*http.Request){"unread": func(*http.Request) {}, "read": drain, "hidden": wrap, "restored": restore} {
		for _, way := range transfers {
			t.Run(fmt.Sprintf("%s %+v", name, way), func(t *testing.T) {
				plain, typed, retry := way.behind(t, earlier), way.behind(t, earlier), 200
				if way.isChunked {
					retry = 422
				}
				same(t, []any{200, retry}, plain(""), plain(""))
				same(t, []any{200, retry}, typed("", "Content-Type", "application/json"), typed("", "Content-Type", "application/json"))
			})
		}
	}
}

func TestABodyThatIsShorterThanItsHeaderSaysRunsButIsNotReplayed(t *testing.T) {
	client, log := loggingClient()
	constant := func(*http.Request, []byte) []byte { return []byte("same") }
	app := client.Idempotency(onceward.IdempotencyOptions{Account: newUser(), Fingerprint: constant})(counting())
	url := serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.Body = io.NopCloser(bytes.NewReader(must(io.ReadAll(r.Body))[1:]))
		app.ServeHTTP(w, r)
	}))
	same(t, []any{"200 1", "422 fingerprint_mismatch", 1}, told(post(url, "15")), told(post(url, "25")), log.count("its retries get 422"))
}

func TestAParsedFormCountsAndAParsedUploadIsNotReplayed(t *testing.T) {
	const upload = "--b\r\nContent-Disposition: form-data; name=amount\r\n\r\n5\r\n--b--\r\n"
	for _, way := range transfers {
		send := way.behind(t, func(r *http.Request) { r.FormValue("csrf") })
		form := func(body string) int { return send(body, "Content-Type", "application/x-www-form-urlencoded") }
		same(t, []any{200, 200, 422}, form("amount=5"), form("amount=5"), form("amount=500"))
		send = way.behind(t, func(r *http.Request) { r.FormValue("csrf") })
		parts := func() int {
			return send(upload+strings.Repeat("epilogue", 1000), "Content-Type", "multipart/form-data; boundary=b")
		}
		same(t, []any{200, 422}, parts(), parts())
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
			restore,
			func(r *http.Request) { r.Body = must(gzip.NewReader(r.Body)) },
			func(r *http.Request) {
				r.Body = must(gzip.NewReader(r.Body))
				r.Header.Del("Content-Encoding")
				r.Header.Del("Content-Length")
			},
		} {
			send := way.behind(t, earlier)
			pay := func(amount string) int {
				return send(zipped(amount), "Content-Encoding", "gzip", "Content-Type", "application/json")
			}
			same(t, []any{200, 200, 422}, pay("5"), pay("5"), pay("500"))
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
