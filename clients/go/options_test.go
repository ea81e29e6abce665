package onceward_test

import (
	"context"
	"crypto/tls"
	"database/sql"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"onceward"
)

// panicOf is empty if there is no panic.
func panicOf(do func()) (message string) {
	defer func() {
		if value := recover(); value != nil {
			message = fmt.Sprint(value)
		}
	}()
	do()
	return ""
}

func TestARateIsAcceptedIfANodeAcceptsIt(t *testing.T) {
	client := newClient()
	for _, amount := range []string{"0", "1", "1.5", ".5", "2.", "1.000", "0.001", "1000000001", "-1", "1e3", "99999999999999999999999"} {
		for _, rest := range []string{"/s", "/m", "/M", "/ms", "/mss", "/MIN", "/hs", " per 2 days", "r/15min", " requests / hour", "/0s", "/366d", "/year", "/secs", "/x", "/"} {
			_, err := client.Check(ctx, amount+rest, "go-rates")
			refusal := panicOf(func() { client.RateLimit(onceward.RateLimitOptions{Limits: []string{amount + rest}, Scope: "rates"}) })
			if (err == nil) != (refusal == "") {
				t.Errorf("%q: the node says %v, and the middleware %q", amount+rest, err, refusal)
			}
		}
	}
}

func TestAWrongOptionIsNamedAtSetup(t *testing.T) {
	client, user, rate := newClient(), newUser(), []string{"1/s"}
	for want, options := range map[string]onceward.RateLimitOptions{
		"needs Limits":       {},
		"neither the name":   {Limits: []string{"My Policy"}},
		"each of them once":  {Limits: []string{"api"}, Slots: []string{"api"}},
		"not rates":          {Slots: rate},
		"exclude each other": {Limits: rate, FailOpen: true, FailClosed: true},
		"Timeout must":       {Limits: rate, Timeout: 5},
		"Cost needs":         {Slots: []string{"api"}, Cost: func(*http.Request) int64 { return 1 }},
		"Plan needs":         {Limits: rate, Plan: user},
		"Counts must":        {Limits: rate, Counts: []int{4}},
		"Counts needs":       {Slots: []string{"api"}, Counts: []int{401}},
		"Resets needs":       {Limits: rate, Resets: []int{302}},
		"Lease needs":        {Limits: rate, Lease: time.Minute},
		"Lease must":         {Slots: []string{"api"}, Lease: 30},
		"Reserve must have ": {Reserve: map[string]func(*http.Request) int64{"api": nil}},
	} {
		if got := panicOf(func() { client.RateLimit(options) }); !strings.Contains(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	for want, options := range map[string]onceward.IdempotencyOptions{
		"Account must":         {},
		"exclude each other":   {Account: user, LookupAccount: func(*http.Request) (string, error) { return "", nil }},
		"*sql.DB or a Driver":  {Account: user, Database: struct{ onceward.Database }{}},
		"KeyHeader must":       {Account: user, KeyHeader: "Key: 1"},
		"Lease must":           {Account: user, Lease: 30},
		"TTL must":             {Account: user, TTL: 3600},
		"Wait must":            {Account: user, Wait: 5},
		"Frees must":           {Account: user, Frees: []int{0}},
		"OnLeaseExpiry must":   {Account: user, OnLeaseExpiry: "retry"},
		"receipt decides":      {Account: user, OnLeaseExpiry: onceward.Hold, Database: &sql.DB{}},
		"Optional needs":       {Account: user, Optional: true},
		"and Required exclude": {Account: user, Optional: true, Required: true, Database: &sql.DB{}},
		"needs a Database":     {Account: user, Isolation: sql.LevelSerializable},
	} {
		if got := panicOf(func() { client.Idempotency(options) }); !strings.Contains(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestAWrongConfigurationIsAnError(t *testing.T) {
	configs := []onceward.Config{
		{}, {Nodes: nodes, Deadline: 5}, {Nodes: nodes, Token: "a\nb"}, {Nodes: nodes, Database: struct{ onceward.Database }{}},
		{Nodes: nodes, HTTPClient: &http.Client{Timeout: time.Second}}, {Nodes: nodes, HTTPClient: &http.Client{}, TLSConfig: &tls.Config{}},
	}
	token, blank, function := fileWith(t, "token"), fileWith(t, " \r\n"), func(context.Context) (string, error) { return "token", nil }
	for _, config := range []onceward.Config{
		{Token: "token", TokenFile: token}, {Token: "token", TokenFunc: function}, {TokenFile: token, TokenFunc: function},
		{TokenFile: blank}, {TokenFile: token + ".missing"}, {CA: token}, {CA: token + ".missing"},
	} {
		config.Nodes = nodes
		configs = append(configs, config)
	}
	for _, proxies := range []string{"true", "*", "-1", "17", "1.5", "proxy", "0.0.0.0/0", "::/0", "::ffff:0:0/96", "10.0.0.0/33", "10.0.0.1,", "1, 10.0.0.1"} {
		configs = append(configs, onceward.Config{Nodes: nodes, Proxies: proxies})
	}
	for _, node := range []string{"", "4001", "ftp://a", "http:/a", "a:1,b:2", "a:1 b:2", "http://a?b"} {
		configs = append(configs, onceward.Config{Nodes: []string{node}})
	}
	for _, config := range configs {
		if _, err := onceward.New(config); err == nil {
			t.Errorf("%+v is accepted", config)
		}
	}
}
