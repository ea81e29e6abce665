package onceward

import (
	"cmp"
	"math/big"
	"regexp"
	"strings"
	"time"
)

// These are the names of policies and the spellings of rates, as a node reads them (crates/core/src/limits/policy/rate.rs).
var (
	policyPattern = regexp.MustCompile(`^[a-z0-9][a-z0-9_.-]{0,62}$`)
	ratePattern   = regexp.MustCompile(`(?i)^(\d+\.?\d*|\.\d+)\s*(?:r|req|requests?)?\s*(?:/|per)\s*(\d*)\s*([a-z]+)$`)
	// 1.000 may mean one or a thousand.
	ambiguousAmount = regexp.MustCompile(`^[1-9]\d{0,2}\.\d{3}$`)
	rateSeparators  = regexp.MustCompile(`[;,|]`)
)

const day = 24 * time.Hour

var units = map[string]time.Duration{
	"ms": time.Millisecond, "msec": time.Millisecond, "millisecond": time.Millisecond,
	"s": time.Second, "sec": time.Second, "second": time.Second,
	"m": time.Minute, "min": time.Minute, "minute": time.Minute,
	"h": time.Hour, "hr": time.Hour, "hour": time.Hour,
	"d": day, "day": day, "week": 7 * day, "month": 30 * day, "year": 365 * day,
}

// isRate tells a rate from the name of a policy, and doesn't validate it.
func isRate(name string) bool {
	return strings.ContainsAny(name, "/ \t") || (ratePattern.MatchString(name) && !policyPattern.MatchString(name))
}

// policiesIn returns what the texts name. Each is a policy, a rate, or rates like "200 per day; 50 per hour".
func policiesIn(texts ...string) (names []string) {
	for _, text := range texts {
		if policyPattern.MatchString(text) {
			names = append(names, text)
			continue
		}
		for _, rate := range rateSeparators.Split(text, -1) {
			rate = strings.TrimSpace(rate)
			_, isValid := parseRate(rate)
			require(isRate(rate) && isValid, `the limit %q is neither the name of a policy (up to 63 of a-z, 0-9, "_", "." and "-") `+
				`nor a rate like "2/s", "100/minute", "1000 per day" or "5000/15min" (from 1/365d to 1000000000/s)`, text)
			names = append(names, rate)
		}
	}
	return names
}

// A rate is the same for all its spellings.
type rate struct {
	tokens int64
	window time.Duration
}

func parseRate(text string) (_ rate, isValid bool) {
	parts := ratePattern.FindStringSubmatch(text)
	// M may mean a minute or a month.
	if parts == nil || ambiguousAmount.MatchString(parts[1]) || parts[3] == "M" {
		return rate{}, false
	}
	word := strings.ToLower(parts[3])
	unit := units[word]
	if singular := strings.TrimSuffix(word, "s"); unit == 0 && len(singular) > 1 && singular != "ms" {
		unit = units[singular]
	}
	// A decimal amount is a fraction in lowest terms: 1.5 is 3 tokens in 2 windows.
	amount, _ := new(big.Rat).SetString(parts[1])
	count, _ := new(big.Int).SetString(cmp.Or(parts[2], "1"), 10)
	count.Mul(count, amount.Denom())
	if count.BitLen() > 32 || unit == 0 || count.Int64() > int64(365*day/unit) {
		return rate{}, false
	}
	tokensMax := big.NewInt(1_000_000 * count.Int64() * unit.Milliseconds())
	return rate{amount.Num().Int64(), time.Duration(count.Int64()) * unit}, amount.Sign() > 0 && amount.Num().Cmp(tokensMax) <= 0
}
