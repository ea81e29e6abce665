// The responses of the fake cluster.

/** @typedef {Record<string, any>} Json */
/** @typedef {[status: number, body: Json]} Reply */

/** @type {(status: number, code: string, detail: string) => Reply} */
export const problem = (status, code, detail) => [status, { status, code, detail }];

/** @type {(one: unknown, other: unknown) => boolean} */
export const isSame = (one, other) => JSON.stringify(one) === JSON.stringify(other);
