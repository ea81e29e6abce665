package onceward

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"
	"unicode"

	"onceward/internal/transport"
)

// rereadAfter is how long the content of a token's file is used without reading the file again.
const rereadAfter = time.Second

// tokenSource returns the function that gives each call its API token, from whichever of the options is set.
func (c *Client) tokenSource(config Config) (transport.TokenSource, error) {
	fixed := strings.TrimSpace(config.Token)
	switch hasFile, hasFunc := config.TokenFile != "", config.TokenFunc != nil; {
	case (fixed != "" && (hasFile || hasFunc)) || (hasFile && hasFunc):
		return nil, errors.New("onceward: set only one of Token, TokenFile and TokenFunc")
	case hasFile:
		return c.tokenOfFile(config.TokenFile)
	case hasFunc:
		return tokenOfFunc(config.TokenFunc), nil
	case strings.ContainsFunc(fixed, unicode.IsControl):
		return nil, errors.New("onceward: Token must be one line without control characters")
	}
	return func(context.Context, time.Duration) (string, error) { return fixed, nil }, nil
}

func tokenOfFunc(get func(context.Context) (string, error)) transport.TokenSource {
	return func(ctx context.Context, timeout time.Duration) (token string, err error) {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		defer func() {
			// A call in the background has nobody else who could recover.
			if cause := recover(); cause != nil {
				err = fmt.Errorf("TokenFunc has panicked: %v", cause)
			}
		}()
		if token, err = get(ctx); err == nil {
			token, err = checkedToken(token)
		}
		if err != nil {
			return "", fmt.Errorf("TokenFunc has failed: %w", err)
		}
		return token, nil
	}
}

// tokenOfFile keeps the last token while the file has none, as in the middle of a rewrite.
func (c *Client) tokenOfFile(path string) (transport.TokenSource, error) {
	token, err := readToken(path)
	if err != nil {
		return nil, fmt.Errorf("onceward: TokenFile: %w", err)
	}
	var mu sync.Mutex
	var logged recently
	readAt := time.Now()
	return func(ctx context.Context, _ time.Duration) (string, error) {
		mu.Lock()
		defer mu.Unlock()
		if time.Since(readAt) < rereadAfter {
			return token, nil
		}
		readAt = time.Now()
		if latest, err := readToken(path); err == nil {
			token = latest
		} else if logged.isDue(logEvery) {
			c.log().WarnContext(ctx, "onceward: TokenFile has no token now, so the last one stays in use", "error", err)
		}
		return token, nil
	}, nil
}

func readToken(path string) (string, error) {
	content, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	return checkedToken(strings.TrimPrefix(string(content), "\ufeff"))
}

// checkedToken trims a token. Its error doesn't quote the text, which is a secret.
func checkedToken(text string) (string, error) {
	if text = strings.TrimSpace(text); text == "" || strings.ContainsFunc(text, unicode.IsControl) {
		return "", errors.New("a token must be one line that is not empty and has no control characters")
	}
	return text, nil
}
