/// <reference lib="es2015.collection" />

/** The base class of the errors below. A mistake in an argument or an option is a `TypeError` or a `RangeError` instead. */
export class OncewardError extends Error {}

/** There was no final response before the deadline. The call may have taken effect. If the last try ended in an error, that is the `cause`. */
export class Unavailable extends OncewardError {}

/** Onceward refuses the call. Its message says what is allowed. */
export class Refused extends OncewardError {
  readonly status: number;
  /** For example `indeterminate`, `fenced` or `fingerprint_mismatch`. */
  readonly code: string | undefined;
}

/** A limit denies the reservation. Nothing was taken. */
export class RateLimited extends Refused {
  readonly decision: Decision;
}

/** The work is done and never runs again, but its result could not be stored. */
export class ResultNotKept extends Refused {
  /** What the work returned. Only the call that ran it knows that. */
  readonly result: unknown;
}

/** The work is done, but no node has confirmed its result. The client keeps trying until it is closed. */
export class CompletionPending extends Unavailable {
  /** What the work returned. */
  readonly result: unknown;
}

export interface Limit<K extends Key = string> {
  /** The name of a stored policy, or a rate like `100/min`. */
  policy: string;
  key: K;
  /** Default: 1 in a check, and the estimate in a settlement. */
  cost?: number;
  /** The key counts under this plan of the policy, instead of the assigned one. */
  plan?: string;
  /** With false, the cost is final although the check has a lease. */
  reserve?: boolean;
}

export interface CheckOptions {
  /** With the same id, a check is counted once, also under a rate or across calls. Such a check is never answered from memory. */
  requestId?: string;
  /** Makes the costs reservations and slots for this long, which you extend and settle under the `requestId`. */
  leaseMs?: number;
}

/** The present period of a quota. */
export interface Period {
  start: Date;
  end: Date;
}

export interface LimitResult {
  allowed: boolean;
  /** Tokens that are left. */
  remaining: number;
  /** After this time the request would pass. `null` if it never does. */
  retryAfterMs: number | null;
  /** The tokens of a full bucket. */
  limit: number;
  /** After this time the bucket is full again. */
  resetAfterMs: number;
  /** How `on_unavailable` decided, if the shard was unavailable. It is also `local` if the middleware has counted by itself. */
  degraded: "local" | "allowed" | "denied" | null;
  /** The plan that the key was counted under. It is missing for the default. */
  plan?: string;
  /** What is spent and still counts, or the slots in use. A plain rate tells neither this nor the next two. */
  used?: number;
  /** The estimates of calls that are not settled yet. */
  reserved?: number;
  /** What has to be paid off before the next admission. */
  debt?: number;
  /** Only a quota has one. */
  period?: Period;
  /** It is `reservations` if the cost would fit once they came back. */
  deniedBy?: "usage" | "reservations";
  /** What has run out, if the check is denied. */
  reason?: "rate" | "quota" | "slots" | "no_plan" | "banned";
  /** The policy is a shadow, so it allows everything. */
  shadow?: true;
  /** Whether a shadow would have refused. It is missing without a shadow, or if its verdict came too late. */
  wouldRefuse?: boolean;
}

/**
 * Of several limits, the numbers describe the one that refuses longest, or else the one with the smallest share left. They describe
 * a shadow only if there is no other limit.
 */
export interface Decision extends LimitResult {
  /** The headers that tell a caller of its limit: `retry-after` and those that begin with `ratelimit`. */
  headers: Record<string, string>;
  /** What each limit says, in the order of the check. */
  results: LimitResult[];
}

/** What the work has really cost. If it isn't set, the estimate counts, unless the work throws. In the middleware, an error status or a failure before the body's first byte costs nothing either. */
export interface Cost {
  /** Sets the cost under one policy, or under all reserved ones that have none of their own. The last call counts. */
  set(cost: number, policy?: string): void;
}

/** The slots and estimates that work holds. */
export interface Reservation {
  readonly decision: Decision;
  readonly cost: Cost;
}

/** What a key has used of its limit. */
export interface Usage {
  algorithm: "token_bucket" | "sliding_window" | "calendar" | "concurrency";
  /** It is `null` for the default. */
  plan: string | null;
  /** Whether the key is never counted. */
  exempt: boolean;
  limit: number;
  /** What is spent and still counts, or the slots in use. */
  used: number;
  remaining: number;
  /** The estimates of calls that are not settled yet. */
  reserved: number;
  /** What has to be paid off before the next admission. */
  debt: number;
  /** After this time the bucket is full again, or the quota is renewed. */
  resetAfterMs: number;
  /** Only a quota has one. */
  period: Period | null;
  assignment: { plan: string | null; anchor: Date | null } | null;
  /** Only a quota with credits or overage has it. */
  billing?: Billing | null;
}

export interface Billing {
  /** What the plan includes in each period. It is `null` if the key is denied. */
  allowance: number | null;
  /** The prepaid units that are left. */
  credits: number;
  /** The prepaid units that were spent in this period. */
  prepaid: number;
  /** The units that were admitted as overage in this period. */
  overage: number;
}

/** What a key was charged in one period. */
export interface ChargedPeriod extends Period {
  /** The plan of the last charge. It is `null` for the default. */
  plan: string | null;
  /** What that plan included. */
  limit: number;
  charged: number;
  /** The credits that were spent. */
  prepaid: number;
  overage: number;
  /** Whether the numbers can't change any more. */
  final: boolean;
}

/** `null` removes a field, and what is left out stays. */
export interface AssignmentChange {
  plan?: string | null;
  /** The periods of the key's quota begin on this day, at this time. */
  anchor?: Date | string | null;
}

export interface Options {
  /** The API token, or a function that returns the present one. The function is called for each HTTP request, so let it cache. */
  token?: string | (() => string | Promise<string>);
  /** A file with the API token, instead of `token`. It is read again at most once a second. */
  tokenFile?: string | URL;
  /** The CAs that this client trusts for its nodes, instead of the system's: certificates in PEM. It can't be combined with `fetch`. */
  ca?: string | Uint8Array | readonly (string | Uint8Array)[];
  /**
   * The number of proxies in front of the app (0 to 16), or their addresses and CIDR ranges. Limits then read the client's address
   * from `X-Forwarded-For`. Default: the variable `ONCEWARD_PROXIES`, like `2` or `10.0.0.0/8, 192.0.2.1`, or else the framework's address.
   */
  proxies?: number | string | readonly string[];
  /** How long a call may take over all nodes. Default: 5000. */
  deadlineMs?: number;
  /** The database of the transactions that `publish` is given. The client sends their committed events through it, and sweeps it from the start. */
  database?: Database | Transact;
  /** Sends the calls. Default: `node:http` on Node.js, Bun and Deno, and the global `fetch` elsewhere. */
  fetch?: typeof fetch;
  /**
   * Called for each limiter that lets a request pass policies or rates that no node has checked, with their names: while no
   * node responds, or by `on_unavailable: allow`. The request doesn't wait for it, and what it throws is logged.
   */
  onFailOpen?: (limits: string[]) => unknown;
}

/** `JSON`, superjson and devalue are serializers. */
export interface Serializer<T> {
  stringify(value: T): string;
  parse(text: string): T;
}

type Json = string | number | boolean | null | Json[] | { [name: string]: Json | undefined };
type Item<T> = unknown extends T ? T : T extends undefined | Function | symbol ? null : ReadBack<T>;

/**
 * The type that a result of `once` has without a serializer. An instance of a class becomes the result of its `toJSON`, or else a
 * plain object. That also loses the getters of the class, which TypeScript can't tell from fields.
 */
export type ReadBack<T> = unknown extends T ? T
  : T extends Json | undefined | void | bigint | Date | Uint8Array ? T
  : T extends Function | symbol ? undefined
  : T extends ReadonlyMap<infer K, infer V> ? Map<Item<K>, Item<V>>
  : T extends ReadonlySet<infer V> ? Set<Item<V>>
  : T extends { toJSON(...args: any[]): infer J } ? ReadBack<J>
  : T extends readonly unknown[] ? { [I in keyof T]: Item<T[I]> }
  : { [K in keyof T as K extends symbol ? never : 0 extends 1 & T[K] ? K : T[K] extends Function ? never : K]: ReadBack<T[K]> };

export interface Outcome<T> {
  value: T;
  /** Whether an earlier call did the work. */
  replayed: boolean;
}

/** A `Pool` of node-pg, whose database has the table of `RECEIPTS_MIGRATION`. */
export interface Database {
  connect(): Promise<any>;
  readonly totalCount: number;
}

/** The transaction of a receipt. `query` is that of node-pg, with promises. */
export interface Transaction {
  query<R = any>(statement: string | { text: string; values?: unknown[] }, values?: unknown[]): Promise<{ rows: R[]; rowCount: number | null }>;
}

/** A template tag that runs a statement in a transaction, and returns its rows. */
export type Sql = (parts: TemplateStringsArray, ...values: any[]) => PromiseLike<unknown>;

/** Runs `work` in a transaction of an ORM on PostgreSQL: `(work) => orm.transaction((tx) => work(tx, sql))`. Only Prisma 8 needs no `sql`. */
export type Transact<Tx = any> = (work: (transaction: Tx, sql?: Sql) => Promise<void>) => PromiseLike<unknown>;

export type ReceiptOptions = {
  /** The attempt's `transaction` is committed together with a receipt. A request without a key gets 400, or with `required: false` a transaction without a receipt. */
  database?: Database | Transact;
};

/** An account or a key. An integer stands for its digits. */
export type Key = string | number | bigint;

export interface Swept {
  published: number;
  /** The events that the cluster refuses stay, and the next sweep tries them again. */
  refused: number;
  deleted: number;
}

/** The SQL that makes the table of receipts, unless it exists. */
export const RECEIPTS_MIGRATION: string;

export interface OnceOptions<T = any> {
  /** Tells requests apart, so that a key isn't used for two of them: for example a hash of the request. */
  fingerprint?: string;
  /** How long the key stays held after this process dies. It is renewed while the work runs. Default: 30000. */
  leaseMs?: number;
  /** The lease is renewed for at most this long. By default, work that takes ten minutes only causes a warning. */
  renewForMs?: number;
  /** How long the result is kept. Default: a day. */
  ttlMs?: number;
  /** With `takeover`, work without an outcome runs again. Default: `hold`, so a person decides. */
  onLeaseExpiry?: "hold" | "takeover";
  /** The work gets a transaction, which also commits a receipt with its result. Any error rolls back and frees the key. */
  database?: Database;
  /** Whether the work certainly did nothing when it threw this. Then the key is free again. */
  notDone?: (error: unknown) => boolean;
  /** Writes and reads the result. By default, an instance of a class comes back as a plain object. */
  serializer?: Serializer<T>;
  /** How long each call to the nodes may take. Default: that of the client. */
  deadlineMs?: number;
}

/** A request from a sender of Standard Webhooks. */
export interface Webhook {
  /** There are several during a rotation. */
  secret: string | string[];
  /** They are the `Headers` of `fetch`, or an object as Node.js has it. */
  headers: { forEach(each: (value: string, name: string) => void): void } | Record<string, string | string[] | undefined>;
  /** The raw bytes, as they came. */
  body: string | Uint8Array | ArrayBuffer;
  /** How long a retry waits after this process has died in the handler. Default: 30000. */
  leaseMs?: number;
  /** After this time, the lease of a handler that hangs ends, and a retry runs it again. Default: 600000. */
  renewForMs?: number;
}

/** The request is not signed with the secret, or is too old. Answer 401. */
export class Unverified extends OncewardError {
  status: number;
}

/** The address of a request's client can't be told. A limit responds with 503. */
export class UnknownAddress extends OncewardError {
  status: number;
}

export class Onceward {
  /** A node without a scheme, like `localhost:4001`, is reached with `http://`. */
  constructor(nodes: string | string[], options?: Options);
  /**
   * Sends the committed events and the unconfirmed results, for at most `deadlineMs`, and logs what is left. Then it closes the
   * idle connections to the nodes, and stops sweeping and retrying. It never rejects, and a later call opens a new connection.
   */
  close(): Promise<void>;
  /**
   * Returns the key that a limit uses by default: the client's IP address or IPv6 /64, as `proxies` finds it. It takes a request of
   * Express or Fastify, a context of Hono, or a `Request`, and throws `UnknownAddress` if the address can't be told.
   */
  clientAddress(request: { headers: object } | { req: { raw: Request } }): string;
  /**
   * Asks whether a request may pass. `policy` is the name of a stored policy, or a rate like `100/min`. A quota
   * is charged once. Without a `requestId`, a rate may count a check twice if its answer is lost.
   */
  check(policy: string, key: Key, cost?: number, options?: CheckOptions & { plan?: string }): Promise<Decision>;
  /** Takes tokens from up to 16 limits, or from none of them. */
  checkAll(limits: Limit<Key>[], options?: CheckOptions): Promise<Decision>;
  /**
   * Holds slots and estimates while `work` runs, or throws `RateLimited`. Every way out of `work` settles them. They
   * are renewed in the background, and expire `leaseMs` (default: 30000) after this process dies.
   */
  reserve<T>(limits: Limit<Key>[], work: (reservation: Reservation) => T | Promise<T>, options?: { leaseMs?: number }): Promise<T>;
  /** Lets the reservations and slots of a check last for `leaseMs` from now. */
  extendLease(limits: Limit<Key>[], requestId: string, leaseMs: number): Promise<Decision>;
  /** Frees the slots of a check, and puts the costs of `limits` in the place of its estimates. */
  settleLease(limits: Limit<Key>[], requestId: string): Promise<Decision>;
  /** Tells what a key has used of its limit, and takes nothing. */
  usage(policy: string, key: Key, options?: { plan?: string }): Promise<Usage>;
  /** Gives a key a plan, or an anchor for the periods of its quota. */
  assign(policy: string, key: Key, change: AssignmentChange): Promise<void>;
  /** Assigns up to 1000 keys. */
  assignAll(policy: string, assignments: (AssignmentChange & { key: Key })[]): Promise<void>;
  /** Adds prepaid units to a key, once for each `purchaseId`. Returns the credits that the key has now. */
  addCredits(policy: string, key: Key, amount: number, options: { purchaseId: string; expiresAt?: Date | string | null }): Promise<number>;
  /** Tells what a key was charged in each of its latest 1000 periods, the latest first. */
  history(policy: string, key: Key): Promise<ChargedPeriod[]>;
  /** The work runs in a transaction of `database`, and the `serializer` restores its result. */
  once<T, Tx = Transaction>(account: Key, key: Key, work: (transaction: Tx) => T | Promise<T>, options: Omit<OnceOptions<T>, "database"> & { database: Database | Transact<Tx>; serializer: Serializer<T> }): Promise<T>;
  /** The work runs in a transaction of `database`, which also commits a receipt with its result. */
  once<T>(account: Key, key: Key, work: (transaction: Transaction) => T | Promise<T>, options: OnceOptions<T> & { database: Database }): Promise<ReadBack<T>>;
  /** The work gets the ORM's own transaction. */
  once<T, Tx = any>(account: Key, key: Key, work: (transaction: Tx) => T | Promise<T>, options: Omit<OnceOptions<T>, "database"> & { database: Transact<Tx> }): Promise<ReadBack<T>>;
  /** The `serializer` restores the result, so it keeps its type. */
  once<T>(account: Key, key: Key, work: () => T | Promise<T>, options: OnceOptions<T> & { serializer: Serializer<T> }): Promise<T>;
  /** Returns the result of `work`, which runs at most once for this key. All callers get it as it is read back. */
  once<T>(account: Key, key: Key, work: () => T | Promise<T>, options?: OnceOptions<T>): Promise<ReadBack<T>>;
  /** The work runs in a transaction of `database`, and the `serializer` restores its result. */
  onceOutcome<T, Tx = Transaction>(account: Key, key: Key, work: (transaction: Tx) => T | Promise<T>, options: Omit<OnceOptions<T>, "database"> & { database: Database | Transact<Tx>; serializer: Serializer<T> }): Promise<Outcome<T>>;
  /** The work runs in a transaction of `database`, which also commits a receipt with its result. */
  onceOutcome<T>(account: Key, key: Key, work: (transaction: Transaction) => T | Promise<T>, options: OnceOptions<T> & { database: Database }): Promise<Outcome<ReadBack<T>>>;
  /** The work gets the ORM's own transaction. */
  onceOutcome<T, Tx = any>(account: Key, key: Key, work: (transaction: Tx) => T | Promise<T>, options: Omit<OnceOptions<T>, "database"> & { database: Transact<Tx> }): Promise<Outcome<ReadBack<T>>>;
  /** The `serializer` restores the result, so it keeps its type. */
  onceOutcome<T>(account: Key, key: Key, work: () => T | Promise<T>, options: OnceOptions<T> & { serializer: Serializer<T> }): Promise<Outcome<T>>;
  /** Like `once`, and tells whether the result is a replay. */
  onceOutcome<T>(account: Key, key: Key, work: () => T | Promise<T>, options?: OnceOptions<T>): Promise<Outcome<ReadBack<T>>>;
  /** Publishes the events that the table still has, and deletes expired receipts. A running process does so every minute; a serverless app needs a scheduled call. */
  sweep(database?: Database | Transact): Promise<Swept>;
  /** The age of the oldest event that the table still has, rounded to seconds. It is 0 without one. */
  unsentAgeMs(database?: Database | Transact): Promise<number>;
  /**
   * Verifies a Standard Webhook, and calls `handler` with its JSON unless that has succeeded for its id. Returns
   * whether it ran. `sender` keeps the ids of several senders apart. If the handler throws, the sender's retry runs it
   * again. Only Onceward sends the event's `type`, and the signature doesn't cover it.
   */
  handleWebhook(sender: string, webhook: Webhook, handler: (event: any, about: { id: string; type: string | undefined }) => unknown): Promise<boolean>;
  /**
   * Sends a message to the endpoints of an application, which is created if it is missing, and returns the message's id. The
   * same `eventId` is sent once. With a `transaction` of node-pg or an ORM, it is sent only if that commits, and this returns its `eventId`.
   */
  publish(app: Key, eventType: string, payload: unknown, options?: string | { eventId?: string; transaction?: object }): Promise<string>;
  /** Creates or replaces a policy. */
  putPolicy(name: string, policy: { rate?: string; burst?: number; [field: string]: unknown }): Promise<void>;
  /** Calls anything of the API. What changes something needs an identity in its body, because it may be repeated. */
  request(method: string, path: string, body?: unknown): Promise<Response>;
}

export interface FetchOnceOptions {
  /** Default: the request's own `Idempotency-Key`, or else a new one. */
  key?: string;
  deadlineMs?: number;
  /** Statuses that are outcomes of this API, although 409, 425, 429 and 5xx usually aren't. */
  alsoFinal?: number[];
  fetch?: typeof fetch;
}

/** Calls any API that takes an `Idempotency-Key`, and retries with the same key and bytes until a response is final. */
export function fetchOnce(url: string | URL | Request, init?: RequestInit, options?: FetchOnceOptions): Promise<Response>;

/** A function of the framework's request. */
export type OfRequest<R, T> = (request: R) => T | Promise<T>;

/** The name of a bucket or an account: a string or an integer. `false`, `null`, `undefined` and "" mean that there is none. */
export type Name = string | number | bigint | false | null | undefined;

/** The body of a 429: a text, bytes, an object for JSON, or a Response with its headers. Nothing means the usual body. */
export type RefusalBody = string | Uint8Array | Response | object | null | undefined;

/** The options of the middleware `rateLimit`. */
export interface LimitOptions<R> {
  /** Names the bucket of a request. Default, and if it returns nothing: the client's address. */
  key?: OfRequest<R, Name>;
  /** The tokens that a request takes from the limit. With 0, the limit is not checked. Default: 1. */
  cost?: number | OfRequest<R, number>;
  /** Chooses the requests that are limited. */
  when?: OfRequest<R, unknown>;
  /** Stands before each key, also those of stored policies. Two limiters of a client with the same rate each need one, and share their buckets if it is the same, also "". */
  scope?: string;
  /** While all nodes are down, `true` lets all requests pass, and `false` gives 503. Default: this process counts by itself, unless a policy's `on_unavailable` says otherwise. */
  failOpen?: boolean;
  /** How long to wait for each node, without the time in which the event loop is blocked. Default: 1000, or 2500 with a stored policy. */
  timeoutMs?: number;
  /** Names the plan of a request, which each stored policy here must have. Default, and for nothing: the assigned one. */
  plan?: string | OfRequest<R, Name>;
  /** A request holds one slot of each of these policies until its response ends. */
  slots?: string | string[];
  /** A request reserves an estimate under each of these policies. Its handler sets the real cost with `costOf`. */
  reserve?: Record<string, number | OfRequest<R, number>>;
  /** Only responses with these statuses cost tokens. Each request takes them first, and the others give them back. Default: all, but 401, 429 and 5xx cost no quota. */
  counts?: number[];
  /** A response with one of these statuses clears the `key`, as after a login. All other statuses count. With a rate, it needs a `scope`. */
  resets?: number[];
  /** How long slots and estimates stay held after this process dies. Default: 30000. */
  leaseMs?: number;
  /** Gives a 429 a body of your own. The status, `Retry-After` and the `RateLimit` headers stay. */
  refusal?: (request: R, decision: Decision) => RefusalBody | Promise<RefusalBody>;
}

/** The options of the middleware `idempotency`. */
export interface IdempotencyOptions<R> {
  /** Says whose request it is. Whoever can name an account gets its replays, so take it from verified credentials. */
  account: OfRequest<R, Name>;
  /** Chooses the requests that the middleware handles. It never handles safe methods such as GET. */
  when?: OfRequest<R, unknown>;
  /** The name of this API. It is part of the fingerprint, so that APIs that share accounts never replay each other. */
  scope?: string;
  /** Whether a request without a key gets 400. By default, it passes. */
  required?: boolean;
  /** The header that has the key. Default: `Idempotency-Key`. */
  keyHeader?: string;
  /**
   * Returns what a retry must repeat, instead of the query and the body: a string, bytes or data for JSON. The method and
   * the path always count. The query and the body do too if it returns nothing, throws, or reads the request's body before it
   * is parsed. For a request with a body, they also count if the result contains `undefined` or NaN, so use `null` for a
   * field that is left out. `body` is bytes: behind a parser, the JSON of its result. In Express and Fastify, it is a `Buffer`.
   */
  fingerprint?: (request: R, body: Uint8Array) => unknown;
  /** How long the key stays held after this process dies. Default: 30000, or with `database` 5000. */
  leaseMs?: number;
  /** How long a response is kept. Default: a day. */
  ttlMs?: number;
  /** How long a retry waits for the first request before it gets 409. Default: 5000. */
  waitMs?: number;
  /** What happens to a key whose process died. Default: `hold`, so that a person decides. */
  onLeaseExpiry?: "hold" | "takeover";
  /** The statuses with which the handler did nothing, so that the key is free again. Default: 401 and 429. 307 and 308 always free it. */
  frees?: number[];
  /** A request with a key and a larger body gets 413. Default: 1 MiB. */
  maxBodyBytes?: number;
}

/** The attempt that holds the key of a request. With `database` and `required: false`, a request without a key has one too, which lacks `key` and `token`. */
export interface Attempt<Tx = Transaction> {
  readonly account: string;
  readonly key: string;
  /** The fencing token. It is greater than those of all earlier attempts on this key. */
  readonly token: number;
  /** Publishes an event to the account's endpoints, in the same step that stores a response below 500. It throws if a node would refuse the event's type, shape or size. Another `account` needs `database`. */
  publish(eventType: string, payload: unknown, options?: { account?: Key }): void;
  /** Says that the handler did nothing. Its response is not stored, and a retry runs it again. */
  release(): void;
  /** Says that a 4xx is the outcome, as for a declined card. It is then stored even if `frees` has its status, and with a receipt it is committed. */
  keep(): void;
  /** With the option `database`: the transaction that is committed with the response. */
  readonly transaction?: Tx;
}

// Without this line, a declaration file exports its private types too.
export {};
