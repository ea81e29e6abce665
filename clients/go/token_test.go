package onceward_test

import (
	"context"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"onceward"
)

func fileWith(t *testing.T, content string) string {
	path := filepath.Join(t.TempDir(), "file")
	must(0, os.WriteFile(path, []byte(content), 0o600))
	return path
}

// echoing returns a client whose node responds with the token of the call.
func echoing(t *testing.T, config onceward.Config) (*onceward.Client, *logs, func() string) {
	log := &logs{}
	config.Logger = slog.New(slog.NewTextHandler(log, nil))
	config.Nodes = []string{serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { fmt.Fprintf(w, "%q", r.Header.Get("Authorization")) }))}
	client := must(onceward.New(config))
	return client, log, func() (sent string) {
		must(0, client.Call(ctx, http.MethodGet, "/", nil, &sent))
		return sent
	}
}

func toldByLimit(t *testing.T, client *onceward.Client) string {
	return told(post(serve(t, client.RateLimit(onceward.RateLimitOptions{Limits: []string{"9/s"}, Key: newUser(), FailOpen: true, Timeout: 30 * time.Second})(counting())), ""))
}

func TestATokensFileIsReadAgainAndItsLastTokenOutlastsIt(t *testing.T) {
	path := fileWith(t, "\ufefffirst-secret\r\n")
	_, log, sent := echoing(t, onceward.Config{TokenFile: path})
	same(t, []any{"Bearer first-secret"}, sent())
	must(0, os.Rename(fileWith(t, "second-secret"), path))
	until(t, func() bool { return sent() == "Bearer second-secret" })
	must(0, os.WriteFile(path, nil, 0o600))
	until(t, func() bool { return sent() != "Bearer second-secret" || log.count("TokenFile") > 0 })
	same(t, []any{"Bearer second-secret", 0}, sent(), log.count("-secret"))
}

func TestATokensFunctionIsCalledForEachCall(t *testing.T) {
	calls := 0
	_, _, sent := echoing(t, onceward.Config{TokenFunc: func(context.Context) (string, error) { calls++; return fmt.Sprint(calls), nil }})
	same(t, []any{"Bearer 1", "Bearer 2"}, sent(), sent())
}

func TestAFunctionWithoutATokenIsNoOutage(t *testing.T) {
	for _, token := range []func(context.Context) (string, error){
		func(context.Context) (string, error) { return "secret", errors.New("the vault is sealed") },
		func(context.Context) (string, error) { return "secret\nsecret", nil },
		func(context.Context) (string, error) { return "", nil },
		func(context.Context) (string, error) { panic("broken") },
	} {
		client, log, _ := echoing(t, onceward.Config{TokenFunc: token})
		failure := fmt.Sprint(client.Call(ctx, http.MethodGet, "/", nil, nil))
		same(t, []any{true, false}, strings.Contains(failure, "TokenFunc"), strings.Contains(failure, "secret"))
		same(t, []any{"503 unavailable", 1, 0}, toldByLimit(t, client), log.count("TokenFunc"), log.count("secret"))
	}
}

func TestACAIsTrustedOnlyByItsClientAndAWrongOneIsNoOutage(t *testing.T) {
	node := httptest.NewUnstartedServer(httputil.NewSingleHostReverseProxy(must(url.Parse(nodes[0]))))
	node.Config.ErrorLog = log.New(io.Discard, "", 0)
	node.StartTLS()
	defer node.Close()
	right := fileWith(t, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: node.Certificate().Raw})))
	for index, story := range [][2]string{{right, "200 1"}, {"", "503 unavailable"}, {right, "200 1"}} {
		client := must(onceward.New(onceward.Config{Nodes: []string{node.URL}, CA: story[0], Logger: slog.New(slog.NewTextHandler(io.Discard, nil))}))
		same(t, []any{index, story[1]}, index, toldByLimit(t, client))
	}
	_, err := onceward.New(onceward.Config{Nodes: []string{node.URL}, CA: right, HTTPClient: &http.Client{}})
	same(t, []any{true}, err != nil)
}
