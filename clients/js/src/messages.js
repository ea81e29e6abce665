// The webhook messages that a handler publishes with its response. They are checked by a node's rules, so that a mistake
// is an error in the handler.

import { utf8 } from "./bytes.js";
import { asName } from "./nodes.js";

/** @typedef {{ eventType: string, payload: unknown, eventId?: string, account?: string | number | bigint }} Message */

/** A node's limits for one completion. The bytes are those of all its payloads together. */
const MESSAGES_MAX = 16;
const PAYLOAD_BYTES_MAX = 1 << 20;
const PAYLOAD_DEPTH_MAX = 128;

export class Outbox {
  /** @type {Message[]} */
  messages = [];
  #payloadBytes = 0;

  /**
   * Adds a message with a copy of the payload, or throws and adds nothing.
   * @param {string} eventType
   * @param {unknown} payload
   * @param {unknown} recipient
   * @param {string} [eventId]
   * @returns {Message}
   */
  add(eventType, payload, recipient, eventId) {
    const account = asName(recipient);
    checkName("eventType", eventType);
    if (eventId !== undefined) checkName("eventId", eventId);
    if (!(typeof account === "string" && /^\P{Cc}+$/u.test(account) && account.isWellFormed() && utf8(account).length <= 255)) {
      throw new TypeError("the account of an event must be an integer, or 1 to 255 bytes without control characters");
    }
    const text = JSON.stringify(payload);
    if (!text?.startsWith("{")) throw new TypeError("the payload must be a JSON object; put a list or another value into one");
    const [copy, bytes] = [JSON.parse(text), this.#payloadBytes + utf8(text).length];
    if (bytes > PAYLOAD_BYTES_MAX) throw new RangeError(`the payloads of one response may have ${PAYLOAD_BYTES_MAX} bytes in all, not ${bytes}`);
    if (isDeeperThan(PAYLOAD_DEPTH_MAX, copy)) throw new RangeError(`the payload may be ${PAYLOAD_DEPTH_MAX} levels deep`);
    if (this.messages.length === MESSAGES_MAX) throw new RangeError(`one response may publish ${MESSAGES_MAX} events`);
    const message = { account, eventType, eventId, payload: copy };
    this.messages.push(message);
    this.#payloadBytes = bytes;
    return message;
  }
}

/** @type {(field: string, name: unknown) => void} */
function checkName(field, name) {
  if (!(typeof name === "string" && /^[\w.-]{1,256}$/.test(name))) throw new TypeError(`${field} must be 1 to 256 letters, digits, _, . and -`);
}

/** @type {(levels: number, value: unknown) => boolean} */
const isDeeperThan = (levels, value) => typeof value === "object" && value !== null && (levels === 0 || Object.values(value).some((item) => isDeeperThan(levels - 1, item)));

/** @type {(message: Message, account: string) => object} With this field, a node creates the account's application if it is missing. */
export const withApplication = (message, account) => ({ ...message, account: undefined, application: { name: account, uid: account } });
