// The option `ca`: the CAs that one client trusts for its nodes, instead of the system's.

import { isCertificate, sharesIo } from "#runtime";

/** @import { Options } from "../../index.js" */

const CERTIFICATE = /-----BEGIN CERTIFICATE-----[^-]*-----END CERTIFICATE-----/g;

/**
 * Returns the certificates as PEM text.
 * @param {Options} options
 * @returns {string | undefined}
 */
export function caOf({ ca, fetch }) {
  if (ca === undefined) return undefined;
  if (fetch !== undefined) throw new TypeError("ca has no effect on a fetch of your own: give the CAs to that fetch, and leave out ca");
  if (!sharesIo) throw new TypeError("ca needs Node.js, Bun or Deno: in this runtime, pass a fetch that trusts your CAs");
  const texts = [ca].flat().map((pem) => (ArrayBuffer.isView(pem) ? new TextDecoder().decode(pem) : pem));
  const certificates = texts.join("\n").match(CERTIFICATE);
  if (!certificates?.every(isCertificate)) throw new TypeError('ca must be valid certificates in PEM, as text or a Buffer, like readFileSync("ca.pem")');
  return certificates.join("\n");
}
