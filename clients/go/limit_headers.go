package onceward

import (
	"net/http"
	"slices"
	"strconv"
	"strings"
)

const remainingHeader = "Ratelimit-Remaining"

// listHeaders have an item for each policy. The other headers of a decision together describe a single limit.
var listHeaders = []string{"Ratelimit", "Ratelimit-Policy"}

// limitHeaders returns the headers that a decision sets in a response that may have those of outer limits. The client then
// sees the limit that it will hit first, or the one that refuses.
func limitHeaders(response http.Header, decision Decision) http.Header {
	if response[remainingHeader] == nil {
		return decision.Header
	}
	outer, outerErr := strconv.ParseInt(response.Get(remainingHeader), 10, 64)
	own, ownErr := strconv.ParseInt(decision.Header.Get(remainingHeader), 10, 64)
	isNearer := !decision.Allowed || outerErr != nil || (ownErr == nil && own <= outer)
	merged := http.Header{}
	for name, values := range decision.Header {
		if slices.Contains(listHeaders, name) {
			merged.Set(name, strings.Join(slices.Concat(values, response[name]), ", "))
		} else if isNearer {
			merged[name] = values
		}
	}
	return merged
}
