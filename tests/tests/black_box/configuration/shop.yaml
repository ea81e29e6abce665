x-strict: &strict
  on_unavailable: deny
  timeout_ms: 2000

policies:
  api:
    rate: 10/min
    burst: 2
    exempt: ["internal:*"]
    overrides:
      17: deny
  monthly:
    <<: *strict
    algorithm: calendar
    default: deny
    keep_periods: 12
    time_zone: Europe/Berlin
    plans:
      pro: {rate: 100000/month, overage: unlimited}
  slots: {algorithm: concurrency, limit: 4}

gates:
  shop:
    upstreams: [http://127.0.0.1:8, http://127.0.0.1:9]
    account: "{header.x-api-key|hash}"
    routes:
      - path: /hooks/stripe
        receive:
          provider: stripe
          secrets: ["${STRIPE_SECRET}"]
      - path: /payments
        limits:
          - policy: monthly
            key: {account}
            plan: pro
        idempotency: {on_lease_expiry: hold, frees: []}
      - path: /**
        exempt: true

event_types:
  order.paid:
    description: An order of $${amount} was paid.
    validatePayloads: true
    schemas:
      1:
        type: object
        properties:
          total: {type: number, minimum: 0.5}
          currency: {enum: [EUR, "NO", null]}

envoy_domains:
  edge:
    descriptors:
      - key: version
        value: 1.10
        rate_limit: {unit: minute, requests_per_unit: 5}

operational_endpoints:
  ops:
    url: http://127.0.0.1:9/ops
    eventTypes: [endpoint.blocked]
    retryScheduleSeconds: []
    secret: ${OPS_SECRET}
    headers:
      X-Token: Bearer ${file:ops.token}
