# The rules of limits and idempotency keys, as requests and their results. ../README.md explains the fields.
# Each `except` is a difference that remains, and its comment gives the reason.

# Idempotency keys

- rule: A retry gets the stored response
  setup: keys
  steps:
    - key: a
      handler: {headers: [[location, /payments/1], [set-cookie, session=1], [x-request-id, "7"], [cache-control, max-age=60]]}
      gets: 201
      json: {length: 14}
      has: {idempotent-replayed: null, set-cookie: session=1, location: /payments/1}
    - key: a
      gets: replay
      has: {location: /payments/1, content-type: application/json…, set-cookie: null, cache-control: no-store}

- rule: A request without a key always runs
  setup: keys
  steps: [{times: 2, gets: 201}, {times: 2, user: false, gets: 201}]

- rule: Every method that writes is replayed
  setup: keys
  steps:
    - {key: put, method: PUT, gets: 201}
    - {key: put, method: PUT, gets: replay}
    - {key: patch, method: PATCH, gets: 201}
    - {key: patch, method: PATCH, gets: replay}
    - {key: delete, method: DELETE, body: "", gets: 201}
    - {key: delete, method: DELETE, body: "", gets: replay}

- rule: A safe method ignores its key, and needs none
  setup: required
  steps:
    - {times: 2, key: a, method: GET, gets: 201}
    - {times: 2, key: a, method: HEAD, gets: 201}
    - {times: 2, key: a, method: OPTIONS, gets: 201}
    - {method: GET, key: [a, b], gets: 201}
    - {method: GET, gets: 201}

- rule: A key belongs to one method, path, query and body
  setup: keys
  steps:
    - {key: a, path: "x?a=1&b=2", gets: 201}
    - {key: a, path: "x?a=1&b=2", method: PUT, gets: 422 fingerprint_mismatch}
    - {key: a, path: "y?a=1&b=2", gets: 422 fingerprint_mismatch}
    - {key: a, path: "x?a=1&b=3", gets: 422 fingerprint_mismatch}
    - {key: a, path: "x?b=2&a=1", gets: 422 fingerprint_mismatch}
    - {key: a, path: "x?a=1&b=2", body: '{"amount": 43}', gets: 422 fingerprint_mismatch}
    - {key: a, path: "x?a=1&b=2", body: '{"amount":42}', gets: 422 fingerprint_mismatch}
    - {key: a, path: "x?a=1&b=2", body: "", gets: 422 fingerprint_mismatch}
    - {key: a, path: "x?a=1&b=2", headers: {user-agent: other, content-type: text/plain}, gets: replay}

- rule: Another spelling of the path is another request
  setup: keys
  steps:
    - {key: a, path: "x-y", gets: 201}
    # Python's stored fingerprints have the decoded path, which is all that WSGI offers.
    - {key: a, path: "x%2Dy", gets: 422 fingerprint_mismatch, except: {python: {gets: replay}}}

- rule: A body counts whole, however it is framed
  setup: keys
  steps:
    # Under WSGI, Django itself takes a chunked body for an empty one.
    - key: a
      headers: {content-type: text/plain}
      body: <70000 bytes>a
      chunked: true
      gets: 201
      json: {length: 70001}
      except: {django-wsgi: {chunked: false}}
    - {key: a, body: <70000 bytes>a, gets: replay}
    - {key: a, body: <70000 bytes>b, chunked: true, gets: 422 fingerprint_mismatch}

- rule: Broken JSON reaches the handler, and its response is replayed
  setup: keys
  steps:
    - {key: a, body: "2}", gets: 201}
    - {key: a, body: "2}", gets: replay}
    - {key: b, body: "2}", chunked: true, gets: 201, except: {django-wsgi: {chunked: false}}}
    # Without a length, Go can't tell it from the rest of a body that earlier middleware has begun to read.
    - {key: b, body: "2}", gets: replay, except: {golang: {gets: 422 fingerprint_mismatch}}}

- rule: The retry of an upload may have a new boundary
  setup: keys
  steps:
    - key: a
      headers: {content-type: multipart/form-data; boundary=one}
      body: "--one\r\ncontent-disposition: form-data; name=\"f\"; filename=\"a\"\r\n\r\ncontent\r\n--one--\r\n"
      gets: 201
      json: {length: 83}
    - key: a
      headers: {content-type: 'Multipart/Form-Data; Boundary="another"'}
      body: "--another\r\ncontent-disposition: form-data; name=\"f\"; filename=\"a\"\r\n\r\ncontent\r\n--another--\r\n"
      gets: replay
    - key: a
      headers: {content-type: multipart/form-data; boundary=one}
      body: "--one\r\ncontent-disposition: form-data; name=\"f\"; filename=\"a\"\r\n\r\nchanged\r\n--one--\r\n"
      gets: 422 fingerprint_mismatch

- rule: A key belongs to one account
  setup: keys
  steps:
    - {key: a, gets: 201}
    - {key: a, user: "{user}-other", gets: 201}
    - {key: a, user: false, gets: 401 unauthorized}
    - {key: a, user: "", gets: 401 unauthorized}

- rule: Keys are compared exactly, apart from the quotes of a structured field
  setup: keys
  steps:
    - {key: a, gets: 201}
    - {key: '"a"', gets: replay}
    - {key: A, gets: 201}
    - {key: "a/b?c%20 d", gets: 201}
    - {key: "a/b?c%20 d", gets: replay}
    - {key: "1,2", gets: 201}
    - {key: "\xc3\xa9", gets: 201}
    - {key: "\xc3\xa9", gets: replay}
    - {key: <255 bytes>, gets: 201}

- rule: An invalid key never reaches the handler
  setup: keys
  steps:
    - {key: "", gets: 400 invalid_request}
    - {key: <256 bytes>, gets: 400 invalid_request}
    - {key: "a\tb", gets: 400 invalid_request}
    - {key: "\xe9", gets: 400 invalid_request}

- rule: A key is sent once
  setup: keys
  steps:
    - {key: [a, a], gets: 400 invalid_request}
    # A proxy may join the two lines.
    - {key: "a, a", gets: 400 invalid_request}
    - {key: "a,a", gets: 400 invalid_request}
    - {key: a, gets: 201}
    # These servers join the lines first, and a key may have a comma.
    - {key: [b, c], gets: 400 invalid_request, except: {joins-headers: {gets: 201}}}

- rule: A required key must be there
  setup: required
  steps:
    - {gets: 400 invalid_request, json: {detail: Idempotency-Key is missing…}}
    - {method: PATCH, gets: 400 invalid_request}
    # A gate's route names the other methods that need a key. Requiring them all would refuse existing callers.
    - {method: PUT, gets: 400 invalid_request, except: {gate: {gets: 201}}}
    - {key: a, gets: 201}

- rule: Only the chosen header has the key, and errors name it
  setup: key-header
  steps:
    - {key: a, gets: 400 invalid_request, json: {detail: X-Request-Key is missing…}}
    - {headers: {x-request-key: a}, key: b, gets: 201}
    - {headers: {x-request-key: a}, key: c, gets: replay}
    - {headers: {x-request-key: a}, body: other, gets: 422 fingerprint_mismatch, json: {detail: X-Request-Key…}}
    - {headers: {x-request-key: <256 bytes>}, gets: 400 invalid_request, json: {detail: X-Request-Key…}}
    - {headers: {x-request-key: b}, handler: {size: 262145}, gets: 201}
    - {headers: {x-request-key: b}, gets: 409 answer_not_kept, json: {detail: …X-Request-Key…}}

- rule: A key can't be used with an event stream
  setup: keys
  # Middleware holds a response back until it is stored. A gate relays a stream while it reads it.
  steps: [{key: a, headers: {accept: text/event-stream}, gets: 400 invalid_request, except: {gate: {gets: 201}}}]

- rule: The handler is asked for a response that every retry can read
  setup: keys
  steps: [{key: a, headers: {accept-encoding: gzip}, gets: 201, json: {encoding: identity}}]

- rule: A failure is replayed
  setup: keys
  steps:
    - {key: a, handler: {status: 400}, gets: 400}
    - {key: a, gets: replay}
    - {key: b, handler: {status: 500}, gets: 500}
    - {key: b, gets: replay}

- rule: A handler that has crashed doesn't run again
  setup: keys
  steps:
    - {key: a, handler: {crash: true}, gets: 500}
    - {key: a, gets: 500 …, has: {idempotent-replayed: "true"}}

- rule: A response without a body is replayed
  setup: keys
  steps:
    - {key: a, handler: {status: 204, size: 0}, gets: 204}
    - {key: a, gets: replay, has: {content-length: null, transfer-encoding: null}}
    - {key: b, handler: {status: 303, size: 0, headers: [[location, /done]]}, gets: 303}
    - {key: b, gets: replay, has: {location: /done}}

- rule: 401, 429, 307 and 308 free the key
  setup: keys
  steps:
    - {key: a, handler: {status: 401}, gets: 401}
    - {key: a, handler: {status: 429}, gets: 429}
    - {key: a, handler: {status: 307, headers: [[location, /y]]}, gets: 307}
    - {key: a, path: "y", handler: {status: 308, headers: [[location, /z]]}, gets: 308}
    - {key: a, path: z, gets: 201}
    - {key: a, path: z, gets: replay}

- rule: The option `frees` replaces 401 and 429, but not the redirects
  setup: frees
  steps:
    - {key: a, handler: {status: 402}, gets: 402}
    - {key: a, handler: {status: 307, headers: [[location, /y]]}, gets: 307}
    - {key: a, handler: {status: 401}, gets: 401}
    - {key: a, gets: replay}

- rule: A handler may release its key
  setup: small
  steps: [{key: a, handler: {release: true}, gets: 201}, {key: a, gets: 201}, {key: a, gets: replay}]

- rule: A body of up to 256 KiB is stored, and a larger one only reaches its client
  setup: keys
  steps:
    - {key: a, handler: {size: 262144}, gets: 201}
    - {key: a, gets: replay}
    - {key: b, handler: {size: 262145}, gets: 201}
    - {key: b, gets: 409 answer_not_kept}

- rule: A response whose headers are too large to store only reaches its client
  setup: keys
  steps:
    - {key: a, handler: {padding: 32000}, gets: 201}
    - {key: a, gets: replay, has: {x-padding: <32000 bytes>}}
    - {key: b, handler: {padding: 29000, headers: [[x-long, <4100 bytes>]]}, gets: 201}
    - {key: b, gets: 409 answer_not_kept}

- rule: A replay has the same header bytes
  setup: keys
  steps:
    - {key: a, handler: {headers: [[x-utf8, "\xc3\xa9"]]}, gets: 201, has: {x-utf8: "\xc3\xa9"}}
    - {key: a, gets: replay, has: {x-utf8: "\xc3\xa9"}}
    - {key: b, handler: {headers: [[x-utf8, "\xc3\xa9"], [x-latin1, "\xe9"]]}, gets: 201, has: {x-latin1: "\xe9"}}
    - {key: b, gets: replay, has: {x-utf8: "\xc3\xa9", x-latin1: "\xe9", onceward-latin1: null}}

- rule: A replay has no rate-limit headers of the past
  setup: keys
  steps:
    - {key: a, handler: {headers: [[ratelimit-remaining, "7"]]}, gets: 201}
    - {key: a, gets: replay, has: {ratelimit-remaining: null}}

- rule: A replay has the handler's CORS headers only for the same origin
  setup: keys
  steps:
    - key: a
      headers: {origin: "https://a.example"}
      handler: {headers: [[access-control-allow-origin, "https://a.example"], [access-control-allow-credentials, "true"]]}
      gets: 201
    - {key: a, headers: {origin: "https://a.example"}, gets: replay, has: {access-control-allow-origin: "https://a.example"}}
    - {key: a, headers: {origin: "https://b.example"}, gets: replay, has: {access-control-allow-origin: null, access-control-allow-credentials: null}}
    - {key: a, gets: replay, has: {access-control-allow-origin: null}}

- rule: An event is published once, and only with a response that is stored and no server error
  setup: required
  steps:
    - {key: a, handler: {event: order.paid, status: 500}, gets: 500, events: 0}
    - {key: b, handler: {event: order.paid, crash: true}, gets: 500, events: 0}
    - {key: c, handler: {event: order.paid, status: 401}, gets: 401, events: 0}
    - {key: c, handler: {event: order.paid}, gets: 201, events: 1}
    - {key: c, handler: {event: order.paid}, gets: replay, events: 1}

- rule: An invalid event fails its handler, so that no success lacks its event
  setup: small
  steps: [{key: a, handler: {event: no*type}, gets: 500, events: 0}, {key: a, gets: 500 …}]

- rule: A fingerprint function replaces the query and the body, but not the method and the path
  setup: fingerprint
  steps:
    - {key: a, path: "x?a=1", body: "paid 1", gets: 201, json: {length: 6}}
    - {key: a, path: "x?a=2", body: "paid 2", gets: replay}
    - {key: a, path: "x?a=1", body: "owed 1", gets: 422 fingerprint_mismatch}
    - {key: a, path: "y?a=1", body: "paid 1", gets: 422 fingerprint_mismatch}
    - {key: a, path: "x?a=1", body: "paid 1", method: PUT, gets: 422 fingerprint_mismatch}

- rule: If a fingerprint function returns nothing, the query and the body count
  setup: fingerprint
  steps:
    - {key: a, body: "1", gets: 201}
    - {key: a, body: "1", gets: replay}
    - {key: a, body: "2", gets: 422 fingerprint_mismatch}
    - {key: a, body: "1", path: "x?a=1", gets: 422 fingerprint_mismatch}

- rule: Only a request with a key has a limit on its body
  setup: small
  steps:
    - {key: a, body: <101 bytes>, gets: 413 too_large}
    - {key: a, body: <101 bytes>, chunked: true, gets: 413 too_large, except: {django-wsgi: {chunked: false}}}
    - {key: a, body: <100 bytes>, gets: 201}
    - {body: <101 bytes>, gets: 201}

- rule: Equal layers share one attempt
  setup: equal-layers
  steps: [{key: a, gets: 201}, {key: a, gets: replay}, {gets: 400 invalid_request}]

# Limits

- rule: Inline rates count down, and then refuse with the time to wait
  setup: rates
  steps:
    - {gets: 201, has: {ratelimit-limit: "3", ratelimit-remaining: "2", retry-after: null}}
    - {gets: 201, has: {ratelimit-remaining: "1"}}
    - {gets: 201, has: {ratelimit-remaining: "0"}}
    - gets: 429 rate_limited
      json: {reason: rate, status: 429, detail: "the rate limit of 3 is used up; ask again in …"}
      has:
        ratelimit-limit: "3"
        ratelimit-remaining: "0"
        ratelimit-reset: …
        ratelimit-policy: '"=3/h";q=3;w=3600, "=100/d";q=100;w=86400'
        ratelimit: '"=3/h";r=0;t=…'
        retry-after: …
    - {user: "{user}-other", gets: 201}

- rule: One text may have several rates
  setup: listed-rates
  steps: [{gets: 201}, {gets: 429 rate_limited}]

- rule: A policy counts every method and every status
  setup: policy
  steps:
    - {method: GET, handler: {status: 500}, gets: 500, has: {ratelimit-remaining: "1", ratelimit-policy: '"two";q=2;w=86400'}}
    - {method: HEAD, gets: 201}
    - {gets: 429 rate_limited, json: {reason: rate}, has: {ratelimit-remaining: "0", retry-after: 4…}}

- rule: A long key is limited like a short one
  setup: policy
  steps:
    - {times: 2, user: "{user}<600 bytes>a", gets: 201}
    - {user: "{user}<600 bytes>a", gets: 429 rate_limited}
    - {user: "{user}<600 bytes>b", gets: 201}

- rule: A request without a key of its own is limited by its address
  setup: policy
  steps:
    - {times: 2, user: false, headers: {x-forwarded-for: "{ipv4}"}, gets: 201}
    - {user: false, headers: {x-forwarded-for: "{ipv4}"}, gets: 429 rate_limited}

- rule: An address behind a scope is limited, but gets no invoice
  setup: scoped
  steps:
    - {times: 2, user: false, headers: {x-forwarded-for: "{ipv4}"}, gets: 201}
    - {user: false, headers: {x-forwarded-for: "{ipv4}"}, gets: 429 rate_limited}
    - {gets: 201, invoiced: {"shop:{user}": true, "shop:{ipv4}": false}}

- rule: A client can't choose its address
  setup: address
  steps:
    - {headers: {x-forwarded-for: "192.0.2.1, {ipv4}"}, gets: 201}
    - {headers: {x-forwarded-for: [192.0.2.2, "{ipv4}:4711"], x-real-ip: 192.0.2.2, forwarded: for=192.0.2.2}, gets: 201}
    - {headers: {x-forwarded-for: "::ffff:{ipv4}"}, gets: 429 rate_limited}

- rule: An IPv6 /64 is one client
  setup: address
  steps:
    - {headers: {x-forwarded-for: "{ipv6}:1::1"}, gets: 201}
    - {headers: {x-forwarded-for: "[{ipv6}:1::2]:4711"}, gets: 201}
    - {headers: {x-forwarded-for: "{ipv6}:1:a:b:c:d"}, gets: 429 rate_limited}
    - {headers: {x-forwarded-for: "{ipv6}:2::1"}, gets: 201}

- rule: Clients never share the bucket of their proxy
  setup: address
  steps:
    - {headers: {x-real-ip: "{ipv4}"}, gets: 503 unavailable, json: {detail: …proxy…}}
    - {headers: {x-forwarded-for: "{ipv4}, 10.0.0.2"}, gets: 503 unavailable, json: {detail: …proxies…}}
    - {headers: {x-forwarded-for: unknown}, gets: 503 unavailable}

- rule: A private client whose address is named twice is no proxy
  setup: user-at-address
  steps: [{headers: {x-forwarded-for: "10.1.0.4, 10.1.0.4"}, gets: 201}]

- rule: Only a limit by address needs the address
  setup: policy
  steps: [{headers: {x-real-ip: "{ipv4}"}, gets: 201}]

- rule: A key may be made of the user and the address
  setup: user-at-address
  steps:
    - {times: 2, headers: {x-forwarded-for: "{ipv4}"}, gets: 201}
    - {headers: {x-forwarded-for: "192.0.2.1, {ipv4}"}, gets: 429 rate_limited}
    - {headers: {x-forwarded-for: "{ipv6}::1"}, gets: 201}
    - {headers: {x-real-ip: "{ipv4}"}, gets: 503 unavailable}

- rule: A check takes from all of its limits or from none, and the headers describe the nearest
  setup: policies
  steps:
    - {times: 2, gets: 201, has: {ratelimit-limit: "2", ratelimit-policy: '"ten";q=10;w=86400, "two";q=2;w=86400'}}
    - {gets: 429 rate_limited, has: {ratelimit-limit: "2"}, used: {ten: 2}}

- rule: The headers of several layers describe the nearest limit, or the one that refuses
  setup: limit-layers
  steps:
    - {gets: 201, has: {ratelimit-limit: "2", ratelimit-remaining: "1", ratelimit-policy: …"ten"…, ratelimit: …"two"…}}
    - {gets: 201}
    - {gets: 429 rate_limited, has: {ratelimit-limit: "2", ratelimit-remaining: "0"}, used: {ten: 3}}

- rule: The nearest limit may be outside, and the one that refuses may have more left
  setup: nearest-outside
  steps:
    - {headers: {x-cost: "1"}, gets: 201, has: {ratelimit-limit: "2", ratelimit-policy: …"two"…, ratelimit: …"ten"…}}
    - {headers: {x-cost: "10"}, gets: 429 rate_limited, has: {ratelimit-limit: "10", ratelimit-remaining: "9", ratelimit: …"two"…}}

- rule: A request takes its cost, and a cost of 0 skips the check
  setup: cost
  steps:
    - {headers: {x-cost: "7"}, gets: 201, has: {ratelimit-remaining: "3"}}
    - {headers: {x-cost: "4"}, gets: 429 rate_limited}
    - {headers: {x-cost: "3"}, gets: 201}
    - {headers: {x-cost: "0"}, gets: 201, has: {ratelimit-remaining: null}}

- rule: A cost above the limit is refused for good
  setup: cost
  steps:
    - {headers: {x-cost: "1"}, gets: 201}
    - {headers: {x-cost: "11"}, gets: 429 rate_limited, has: {retry-after: null}, json: {detail: …does not help}}

- rule: A request may name its plan
  setup: plan
  steps:
    - {times: 4, headers: {x-plan: pro}, gets: 201, has: {ratelimit-limit: "4"}}
    - {headers: {x-plan: pro}, gets: 429 rate_limited}

- rule: A 429 may have a body of the app's own
  setup: refusal
  steps:
    - {times: 2, gets: 201}
    - {gets: 429 …, json: {wait: true}, has: {content-type: application/json…, retry-after: …, ratelimit-remaining: "0"}}

- rule: A shadow refuses nothing
  setup: shadow
  steps: [{times: 3, gets: 201}]

- rule: A limit that can't be checked refuses, and that is not stored
  setup: missing
  steps: [{times: 2, key: a, gets: 503 unavailable, has: {idempotent-replayed: null, retry-after: "1"}}]

- rule: With `counts`, only those statuses are charged
  setup: counts
  steps:
    - {times: 3, gets: 201, used: {two: 0}}
    - {times: 2, handler: {status: 401}, gets: 401}
    - {gets: 429 rate_limited}

- rule: A status in `resets` clears the count
  setup: resets
  steps:
    - {handler: {status: 401}, gets: 401}
    - {handler: {status: 200}, gets: 200, used: {two: 0}}
    - {times: 2, handler: {status: 401}, gets: 401}
    - {handler: {status: 200}, gets: 429 rate_limited}

- rule: A reservation costs what the handler has set, or for a success the estimate, and frees its slot
  setup: reserve
  steps:
    - {handler: {cost: 7}, gets: 201, used: {tokens: 7, slots: 0}}
    - {handler: {cost: 250}, gets: 201, used: {tokens: 257, slots: 0}}
    - {handler: {cost: 0}, gets: 201, used: {tokens: 257, slots: 0}}
    - {gets: 201, used: {tokens: 357, slots: 0}}
    - {method: HEAD, gets: 201, used: {tokens: 457, slots: 0}}
    - {handler: {status: 400}, gets: 400, used: {tokens: 457, slots: 0}}
    - {handler: {status: 303, headers: [[location, /y]]}, gets: 303, used: {tokens: 457, slots: 0}}
    - {handler: {status: 500, cost: 3}, gets: 500, used: {tokens: 460, slots: 0}}
    - {handler: {crash: true}, gets: 500, used: {tokens: 460, slots: 0}}
    # Behind a gate, only a response can report a cost.
    - {handler: {crash: true, cost: 8}, gets: 500, used: {tokens: 468, slots: 0}, except: {gate: {handler: {status: 500, cost: 8}}}}
    - {handler: {status: 503}, gets: 503, used: {tokens: 468, slots: 0}}
    - {handler: {cost: 492}, gets: 201, used: {tokens: 960, slots: 0}}
    - {gets: 429 rate_limited, json: {reason: quota}, used: {tokens: 960, slots: 0}}

- rule: With `counts`, only those statuses cost the estimate
  setup: reserve-counts
  steps:
    - {gets: 201, used: {tokens: 0}}
    - {handler: {status: 400}, gets: 400, used: {tokens: 100}}
    - {handler: {status: 503}, gets: 503, used: {tokens: 100}}

# Limits and keys together

- rule: Replays and refused keys cost no quota, but rates count them
  setup: limits-around-keys
  steps:
    - {key: a, handler: {cost: 7}, gets: 201, used: {calls: 1, tokens: 7, ten: 1}}
    - {key: a, gets: replay, has: {ratelimit-policy: …"ten"…}, used: {calls: 1, tokens: 7, ten: 2}}
    - {key: a, body: other, gets: 422 fingerprint_mismatch, used: {calls: 1, tokens: 7, ten: 3}}
    - {key: "", gets: 400 invalid_request, used: {calls: 1, tokens: 7}}
    - {key: b, handler: {status: 400}, gets: 400, used: {calls: 2, tokens: 7}}

- rule: Nor do they cost a quota that is checked beside a slot, or whose `counts` lists their status
  setup: leases-around-keys
  steps:
    - {key: a, gets: 201}
    - {key: a, gets: replay}
    - {key: a, body: other, gets: 422 fingerprint_mismatch}
    - {gets: 400 invalid_request, used: {tokens: 1, ten: 4, slots: 0}}
    - {key: b, gets: 201}
    - {key: c, gets: 429 rate_limited, used: {tokens: 2, ten: 6, slots: 0}}

- rule: A 401, a 429 and a 5xx cost no quota, but rates count them
  setup: quota-and-rate
  steps:
    - {handler: {status: 401}, gets: 401, used: {calls: 0, ten: 1}}
    - {handler: {status: 429}, gets: 429, used: {calls: 0, ten: 2}}
    - {handler: {status: 503}, gets: 503, used: {calls: 0, ten: 3}}
    - {handler: {crash: true}, gets: 500, used: {calls: 0, ten: 4}}
    - {handler: {status: 403}, gets: 403, used: {calls: 1, ten: 5}}

- rule: A failure that `counts` lists costs a quota
  setup: quota-counts
  steps: [{handler: {status: 503}, gets: 503, used: {calls: 1}}, {handler: {status: 500}, gets: 500, used: {calls: 1}}]

- rule: Inside the keys, the call that took a quota's last unit is replayed, and a refusal frees the key
  setup: keys-around-leases
  steps:
    - {key: a, handler: {cost: 7}, gets: 201}
    - {key: b, handler: {cost: 993}, gets: 201}
    - {key: b, gets: replay, used: {calls: 2, tokens: 1000, slots: 0}}
    - {times: 2, key: c, gets: 429 rate_limited, has: {idempotent-replayed: null}}

- rule: A refusal by one quota costs no other
  setup: keys-around-quotas
  steps:
    - {key: a, gets: 201}
    - {key: a, gets: replay}
    - {key: b, gets: 201}
    - {key: c, gets: 429 rate_limited, json: {reason: quota}, used: {tokens: 2, calls: 2}}

- rule: A limit inside the keys sees no replay, and its refusal frees the key
  setup: keys-around-limit
  steps:
    - {key: a, gets: 201}
    - {key: b, gets: 201}
    - {key: b, gets: replay, used: {two: 2}}
    - {times: 2, key: c, gets: 429 rate_limited, has: {idempotent-replayed: null}}

- rule: A refusal by a rate costs no quota
  setup: quota-around-rate
  steps: [{times: 2, gets: 201}, {gets: 429 rate_limited, used: {tokens: 2}}]

# While all nodes are down

- rule: A request with a key gets 503, and one without passes
  setup: keys
  while_down: [{key: a, gets: 503 unavailable, has: {retry-after: "1"}}, {gets: 201}]

- rule: A process enforces an inline rate without an earlier result
  setup: login
  while_down:
    - {times: 2, headers: {x-forwarded-for: "{ipv4}"}, gets: 201}
    - {times: 12, headers: {x-forwarded-for: "{ipv4}"}, gets: 429 rate_limited, json: {reason: rate}, has: {retry-after: …}}
    - {headers: {x-forwarded-for: "{ipv6}::1"}, gets: 201}

- rule: A process enforces a policy as its last result stated it, for old and new keys
  setup: policy
  steps: [{gets: 201}]
  while_down:
    - {times: 2, gets: 201}
    - {gets: 429 rate_limited}
    - {times: 2, user: "{user}-new", gets: 201}
    - {user: "{user}-new", gets: 429 rate_limited}

- rule: A customer keeps the limit of their plan
  setup: plan
  steps: [{headers: {x-plan: pro}, gets: 201}, {user: "{user}-free", gets: 201}]
  while_down:
    - {times: 4, headers: {x-plan: pro}, gets: 201}
    - {headers: {x-plan: pro}, gets: 429 rate_limited}
    - {times: 2, user: "{user}-new", gets: 201}
    - {user: "{user}-new", gets: 429 rate_limited}

- rule: An override holds only for its own key
  setup: uneven
  steps: [{gets: 201}, {user: monitor, gets: 201}]
  while_down:
    - {times: 3, user: monitor, gets: 201}
    - {times: 2, user: "{user}-new", gets: 201}
    - {user: "{user}-new", gets: 429 rate_limited}

- rule: A banned key stays banned
  setup: banning
  steps: [{gets: 201}, {times: 2, gets: 429 rate_limited, json: {reason: banned}}]
  while_down: [{gets: 429 rate_limited, json: {reason: banned}}, {user: "{user}-new", gets: 201}]

- rule: A process takes each request's cost
  setup: cost
  steps: [{headers: {x-cost: "1"}, gets: 201}]
  while_down:
    - {headers: {x-cost: "11"}, gets: 429 rate_limited, json: {reason: rate}, has: {retry-after: null}}
    - {headers: {x-cost: "7"}, gets: 201}
    - {headers: {x-cost: "4"}, gets: 429 rate_limited}
    - {headers: {x-cost: "3"}, gets: 201}

- rule: A process counts only the statuses in `counts`
  setup: counts
  steps: [{gets: 201}]
  while_down: [{times: 3, gets: 201}, {times: 2, handler: {status: 401}, gets: 401}, {gets: 429 rate_limited}]

- rule: A process clears its count after a status in `resets`
  setup: resets
  steps: [{gets: 201}]
  while_down:
    - {times: 3, handler: {status: 200}, gets: 200}
    - {times: 2, handler: {status: 401}, gets: 401}
    - {gets: 429 rate_limited}

- rule: A process refuses with the app's own body
  setup: refusal
  steps: [{gets: 201}]
  while_down: [{times: 2, gets: 201}, {gets: 429 …, json: {wait: true}, has: {retry-after: …}}]

- rule: A policy that fails open is not enforced
  setup: lenient
  steps: [{gets: 201}]
  while_down: [{times: 3, gets: 201}]

- rule: A shadow is not enforced
  setup: shadow
  steps: [{gets: 201}]
  while_down: [{times: 3, gets: 201}]

- rule: A policy without any result is not enforced
  setup: unseen
  while_down: [{times: 3, gets: 201}]

- rule: A policy that fails closed gives 503
  setup: strict
  steps: [{gets: 201}]
  while_down: [{gets: 503 unavailable, has: {retry-after: "1"}}, {user: "{user}-new", gets: 503 unavailable}]

- rule: Slots are closed before their first result
  setup: unseen-slots
  while_down: [{gets: 503 unavailable}]

- rule: A reservation is closed before its first result
  setup: unseen-reserve
  while_down: [{gets: 503 unavailable}]

- rule: With `fail_open`, all requests pass
  setup: open
  while_down: [{times: 3, gets: 201}]

- rule: With `fail_open` false, all requests get 503
  setup: closed
  while_down: [{gets: 503 unavailable}]
