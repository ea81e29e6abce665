// Idempotency keys. Their leases and results end by the real clock.

import { performance } from "#clock";
import { isSame, problem } from "./replies.js";

/** @import { Json, Reply } from "./replies.js" */

/** @type {(names: Json) => string} A key in quotes is the same as without them. */
const nameOf = ({ account, key }) => JSON.stringify([account, String(key).replace(/^"(.*)"$/, "$1")]);

export class Keys {
  /** @type {Map<string, { begin: Json, endsAt: number, completion?: Json, isIndeterminate?: boolean }>} Its lease or its completion ends at that time. */
  #records = new Map();
  /** @type {Map<string, number>} */
  #tokens = new Map();
  /** @type {Set<string>} The attempts that were abandoned by their id. */
  #retired = new Set();

  /** @type {(body: Json) => Reply} */
  begin(body) {
    const name = nameOf(body);
    const known = this.#records.get(name);
    const isRunning = known !== undefined && performance.now() < known.endsAt;
    if (known && (isRunning || !known.completion)) {
      if (known.begin.fingerprint !== body.fingerprint) return problem(422, "fingerprint_mismatch", "the key was used for another request");
      if (known.completion) return [200, { state: "completed", response: known.completion.response }];
      if (isRunning && known.begin.attempt_id !== (body.attempt_id ?? "")) return problem(409, "in_progress", "another attempt holds the key");
      known.isIndeterminate = !isRunning && (known.isIndeterminate || [known.begin, body].some((begin) => begin.on_lease_expiry !== "takeover"));
      if (known.isIndeterminate) return problem(409, "indeterminate", "an earlier attempt ended without an outcome");
    }
    if (!isRunning) {
      if (this.#retired.has(name + body.attempt_id)) return problem(409, "fenced", "this attempt was abandoned");
      this.#tokens.set(name, (this.#tokens.get(name) ?? 0) + 1);
      this.#records.set(name, { begin: body, endsAt: performance.now() + (body.lease_ms ?? 30_000) });
    }
    return [201, { state: "started", token: this.#tokens.get(name) }];
  }

  /** @type {(call: string, body: Json, publish: (message: Json) => unknown) => Reply} */
  end(call, body, publish) {
    if (call === "abandon" && body.attempt_id !== undefined) return this.#abandonById(body);
    const known = this.#records.get(nameOf(body));
    if (!known || body.token !== this.#tokens.get(nameOf(body))) return problem(409, "fenced", "this token doesn't hold the key");
    if (known.completion && !isSame(known.completion, body)) return problem(409, "already_completed", "the key has another response");
    if (call === "extend") known.endsAt = performance.now() + (body.lease_ms ?? 30_000);
    else if (call === "abandon") this.delete(body);
    else if (!known.completion) {
      [known.completion, known.endsAt] = [body, performance.now() + (known.begin.ttl_ms ?? 86_400_000)];
      body.messages?.forEach(publish);
    }
    return [200, { state: { abandon: "abandoned", complete: "completed" }[call] }];
  }

  /**
   * @param {Json} body
   * @returns {Reply}
   */
  #abandonById(body) {
    const known = this.#records.get(nameOf(body));
    if (known?.completion && performance.now() < known.endsAt) return problem(409, "already_completed", "the key has a response");
    if (known?.begin.attempt_id === body.attempt_id) this.delete(body);
    this.#retired.add(nameOf(body) + body.attempt_id);
    return [200, { state: "abandoned" }];
  }

  /** @type {(names: Json) => Reply} */
  delete(names) {
    this.#records.delete(nameOf(names));
    return [204, {}];
  }
}
