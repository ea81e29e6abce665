# The policies and routes that the rules use. Each setup is the route /NAME/… of every application. Its `layers` are
# middleware, with the outermost first. Its `gate` is the same as a route of a gate, if a gate has those options.
#
# A layer has Python's options. These stand for functions:
#   key          `user` is the header x-user, and `login` is that and the client's address. The default is the address.
#   cost, plan   `true` is the header x-cost or x-plan.
#   refusal      `true` is the JSON {"wait": true}.
#   fingerprint  `true` is the first four bytes of the body, or nothing if it is shorter.
# The account of `keys` is the header x-user.

policies:
  two: {rate: 2/day, plans: {pro: {rate: 4/day}}}
  ten: {rate: 10/day}
  watched: {rate: 1/day, shadow: true}
  lenient: {rate: 1/day, on_unavailable: allow}
  strict: {rate: 100/day, on_unavailable: deny}
  banning: {rate: 1/day, ban_ms: 3600000}
  uneven: {rate: 2/day, overrides: {monitor: {rate: 500/day}}}
  unseen: {rate: 1/day}
  calls: {algorithm: calendar, rate: 2/month}
  tokens: {algorithm: calendar, rate: 1000/month}
  visits: {algorithm: calendar, rate: 2/month}
  unseen-tokens: {algorithm: calendar, rate: 1000/month}
  slots: {algorithm: concurrency, limit: 1}
  unseen-slots: {algorithm: concurrency, limit: 1}

setups:
  keys:
    layers: [{keys: {}}]
    gate: {idempotency: {}, anonymous: true}
  required:
    layers: [{keys: {required: true}}]
    gate: {idempotency: {required: true, events: [order.paid]}}
  key-header:
    layers: [{keys: {key_header: X-Request-Key, required: true}}]
    gate: {idempotency: {required: true}}
    gate_fields: {key_header: X-Request-Key}
  frees:
    layers: [{keys: {frees: [402]}}]
    gate: {idempotency: {frees: [402]}}
  fingerprint:
    layers: [{keys: {fingerprint: true}}]
  small:
    layers: [{keys: {max_body_bytes: 100}}]
  equal-layers:
    layers: [{keys: {}}, {keys: {required: true}}]

  rates:
    layers: [{limit: ["3 per hour", "100/day"], key: user}]
  listed-rates:
    layers: [{limit: ["200 per day; 9/s | 300/day,1 per hour"], key: user}]
  policy:
    layers: [{limit: [two], key: user}]
    gate: {limits: [{policy: two, key: "{account}"}], anonymous: true}
    gate_fields: {account: "{header.x-user|hash}"}
  address:
    layers: [{limit: [two]}]
    gate: {limits: [{policy: two, key: "{client}"}]}
  scoped:
    layers: [{limit: [visits], key: user, scope: shop, counts: [201]}]
  user-at-address:
    layers: [{limit: [two], key: login}]
    gate: {limits: [{policy: two, key: "{account} {client}"}]}
  policies:
    layers: [{limit: [ten, two], key: user}]
    gate: {limits: [{policy: ten, key: "{account}"}, {policy: two, key: "{account}"}]}
  limit-layers:
    layers: [{limit: [ten], key: user}, {limit: [two], key: user}]
  nearest-outside:
    layers: [{limit: [two], key: user}, {limit: [ten], key: user, cost: true}]
  cost:
    layers: [{limit: [ten], key: user, cost: true}]
  plan:
    layers: [{limit: [two], key: user, plan: true}]
    gate: {limits: [{policy: two, key: "{account}", plan: "{header.x-plan}"}]}
  refusal:
    layers: [{limit: [two], key: user, refusal: true}]
    gate: {limits: [{policy: two, key: "{account}"}]}
    gate_fields: {refusal: {wait: true}}
  shadow:
    layers: [{limit: [watched], key: user}]
    gate: {limits: [{policy: watched, key: "{account}"}]}
  missing:
    layers: [{keys: {}}, {limit: [missing], key: user}]
  counts:
    layers: [{limit: [two], key: user, counts: [401]}]
    gate: {limits: [{policy: two, key: "{account}", counts: [401]}]}
  resets:
    layers: [{limit: [two], key: user, resets: [200]}]
    gate: {limits: [{policy: two, key: "{account}", resets: [200]}]}
  reserve:
    layers: [{limit: [], key: user, slots: slots, reserve: {tokens: 100}}]
    gate: {limits: [{policy: slots, key: "{account}"}, {policy: tokens, key: "{account}", cost: 100, settle: header}]}
  reserve-counts:
    layers: [{limit: [], key: user, reserve: {tokens: 100}, counts: [400]}]
    gate: {limits: [{policy: tokens, key: "{account}", cost: 100, settle: header, counts: [400]}]}

  limits-around-keys:
    layers: [{limit: [calls], key: user}, {limit: [ten], key: user, reserve: {tokens: 100}}, {keys: {}}]
    gate:
      limits:
        - {policy: calls, key: "{account}"}
        - {policy: ten, key: "{account}"}
        - {policy: tokens, key: "{account}", cost: 100, settle: header}
      idempotency: {}
  leases-around-keys:
    layers:
      - {limit: [tokens, ten], key: user, slots: slots, counts: [201, 400, 401, 422, 429]}
      - {keys: {required: true}}
      - {limit: [two], key: user}
  keys-around-quotas:
    layers: [{keys: {}}, {limit: [tokens], key: user}, {limit: [calls], key: user}]
  keys-around-leases:
    layers: [{keys: {}}, {limit: [calls], key: user, slots: slots, reserve: {tokens: 100}}]
  quota-and-rate:
    layers: [{limit: [calls, ten], key: user}]
    gate: {limits: [{policy: calls, key: "{account}"}, {policy: ten, key: "{account}"}]}
  quota-counts:
    layers: [{limit: [calls], key: user, counts: [503]}]
    gate: {limits: [{policy: calls, key: "{account}", counts: [503]}]}
  keys-around-limit:
    layers: [{keys: {}}, {limit: [two], key: user}]
  quota-around-rate:
    layers: [{limit: [tokens], key: user}, {limit: [two], key: user}]
    gate: {limits: [{policy: tokens, key: "{account}"}, {policy: two, key: "{account}"}]}

  login:
    layers: [{limit: ["2/15min"]}]
  open:
    layers: [{limit: ["1/2h"], key: user, fail_open: true}]
  closed:
    layers: [{limit: ["1000/hour"], key: user, fail_open: false}]
  lenient:
    layers: [{limit: [lenient], key: user}]
  strict:
    layers: [{limit: [strict], key: user}]
  banning:
    layers: [{limit: [banning], key: user}]
    gate: {limits: [{policy: banning, key: "{account}"}]}
  uneven:
    layers: [{limit: [uneven], key: user}]
  unseen:
    layers: [{limit: [unseen], key: user}]
  unseen-slots:
    layers: [{limit: [], key: user, slots: unseen-slots}]
  unseen-reserve:
    layers: [{limit: [], key: user, reserve: {unseen-tokens: 100}}]
