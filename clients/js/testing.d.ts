/** A cluster in memory: limits, idempotency keys and messages. Its buckets don't refill. If it accepts what a node refuses, it warns. */
export class FakeCluster {
  /** The messages that were published, by application. */
  readonly messages: Map<string, { eventType: string; payload: unknown }[]>;
  /** Each key of the policy gets this many tokens. A policy without a limit admits everything. */
  limit(policy: string, tokens: number): void;
  /** Forgets all used tokens, leases, assignments, idempotency keys and messages. The limits and policies stay. */
  reset(): void;
  /** Pass it to `new Onceward(nodes, { fetch })`. */
  readonly fetch: typeof fetch;
}
