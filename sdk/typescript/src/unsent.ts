/** Recognition of the errors after which `fetch` has certainly sent nothing. */

import { isObject } from "./validate.js";

const CAUSES_MAX = 4;
/** Failures of the name lookup, the connection and the TLS handshake, in Node.js and Bun. */
const CODES =
  /^(ENOTFOUND|EAI_AGAIN|ECONNREFUSED|UND_ERR_CONNECT_TIMEOUT|ConnectionRefused|FailedToOpenSocket|ERR_SSL_WRONG_VERSION_NUMBER|ERR_TLS_CERT_ALTNAME_INVALID|UNABLE_TO_(GET|VERIFY)_\w+|CERT_\w+|\w*SELF_SIGNED_CERT\w*)$/;
/** Such failures that have no code of their own, in Node.js and Deno. */
const MESSAGES = /^bad port$|before secure TLS connection was established|client error \(Connect\)/;

export function isUnsent(error: unknown, depth = 0): boolean {
  if (!isObject(error) || depth > CAUSES_MAX) return false;
  const { code, message, syscall, errors, cause } = error;
  if (syscall === "connect" || syscall === "getaddrinfo") return true;
  if (CODES.test(String(code)) || MESSAGES.test(String(message))) return true;
  // Node.js tries each address of a host, and reports all the failures.
  if (Array.isArray(errors)) return errors.length > 0 && errors.every((each) => isUnsent(each, depth + 1));
  return isUnsent(cause, depth + 1);
}
