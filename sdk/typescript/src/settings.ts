/** Client settings from options and the environment. */

import process from "node:process";
import { ConfigurationError, messageOf } from "./errors.js";
import { readText } from "./files.js";
import { announceOff, OFF } from "./off.js";
import type { ClientOptions, OnUnavailable } from "./types.js";
import { checkDuration, checkOnUnavailable, checkOptions, invalid } from "./validate.js";

const URL_DEFAULT = "127.0.0.1:7600";
const URLS_MAX = 64;
const KEY_FILE_MAX = 16 << 10;
const CA_FILE_MAX = 4 << 20;
/** Well below the 60 s for which the server retains an idempotency key. */
const RETRY_TIMEOUT_MS = 20_000;
const OPTIONS = "url apiKey ca retryTimeoutMs onUnavailable backgroundRelease logger".split(" ");

export class Settings {
  readonly urls: readonly string[];
  /** True if everything is granted without a cluster. */
  readonly isOff: boolean;
  readonly retryTimeoutMs: number;
  readonly onUnavailable: OnUnavailable;
  readonly backgroundRelease: boolean;
  readonly logger: { warn(message: string): void };
  readonly apiKey: Credential;
  readonly ca: Credential;

  constructor(options: ClientOptions) {
    checkOptions(options, OPTIONS);
    const ca = options.ca ?? variable("RATEQUEUE_CA");
    const key = options.apiKey ?? variable("RATEQUEUE_API_KEY");
    if (typeof (key ?? "") !== "string") throw new ConfigurationError("Invalid apiKey: expected a string.");
    if (typeof (ca ?? "") !== "string") throw new ConfigurationError("Invalid ca: expected a file path.");

    const url = options.url ?? variable("RATEQUEUE_URL");
    this.isOff = String(url).trim().toLowerCase() === OFF;
    this.urls = this.isOff ? [OFF] : parseUrls(url, ca !== undefined);
    this.retryTimeoutMs = checkDuration("retryTimeoutMs", options.retryTimeoutMs ?? RETRY_TIMEOUT_MS, 1);
    this.onUnavailable = checkOnUnavailable(options.onUnavailable ?? "deny");
    this.backgroundRelease = options.backgroundRelease ?? isOn("RATEQUEUE_BACKGROUND_RELEASE");
    if (typeof this.backgroundRelease !== "boolean")
      throw invalid("backgroundRelease", this.backgroundRelease, "true or false");
    this.logger = options.logger ?? console;
    // The machine that runs a program's tests need not have these files.
    this.apiKey = new Credential(() => (key === undefined || this.isOff ? undefined : readKey(key.trim())));
    this.ca = new Credential(() => (ca === undefined || this.isOff ? undefined : readCa(ca)));
    if (this.isOff) announceOff(this.logger);

    const plain = this.urls.find((each) => each.startsWith("http:"));
    if (ca !== undefined && plain !== undefined) {
      this.logger.warn(`ratequeue: a CA is configured, but ${plain} is not encrypted. Use https://.`);
    }
  }

  /** Returns true if a client with these URLs uses the same cluster, as far as they show. */
  sharesNode(urls: readonly string[]): boolean {
    return urls.some((url) => this.urls.includes(url));
  }
}

/** A value that may come from a file that is replaced on rotation. It stays out of `console.log`. */
class Credential {
  #value: string | undefined;
  readonly #read: () => string | undefined;

  constructor(read: () => string | undefined) {
    this.#read = read;
    this.#value = read();
  }

  get value(): string | undefined {
    return this.#value;
  }

  /** Reads the source again. The old value stays if the file is missing or incomplete. */
  reload(): void {
    try {
      this.#value = this.#read();
    } catch (error) {
      if (!(error instanceof ConfigurationError)) throw error;
    }
  }
}

/** Returns a variable without surrounding whitespace, or undefined if it is unset or blank. */
function variable(name: string): string | undefined {
  return process.env[name]?.trim() || undefined;
}

/** Returns a variable that is off unless set. */
function isOn(name: string): boolean {
  const text = variable(name) ?? "0";
  if (/^(1|true|yes|on)$/i.test(text)) return true;
  if (/^(0|false|no|off)$/i.test(text)) return false;
  throw invalid(name, text, "1 or 0");
}

function readFile(option: string, path: string, bytesMax: number): string {
  try {
    return readText(path, bytesMax);
  } catch (error) {
    throw new ConfigurationError(`Cannot read the ${option} file: ${messageOf(error)}`);
  }
}

function readKey(source: string): string {
  const key = (source.startsWith("@") ? readFile("apiKey", source.slice(1), KEY_FILE_MAX) : source).trim();
  if (/^[!-~]+$/.test(key)) return key;
  if (!key && source) throw new ConfigurationError(`The apiKey file ${source.slice(1)} is empty.`);
  throw new ConfigurationError("Invalid apiKey: expected visible ASCII characters without spaces.");
}

function readCa(path: string): string {
  // OpenSSL does not read an indented certificate.
  const lines = readFile("ca", path, CA_FILE_MAX).split("\n");
  const pem = lines.map((line) => line.trim()).join("\n");
  if (pem.includes("-----END CERTIFICATE-----")) return pem;
  throw new ConfigurationError(`The ca file ${path} contains no PEM certificate.`);
}

function parseUrls(given: ClientOptions["url"], secure: boolean): string[] {
  const parts: unknown = typeof given === "string" ? given.split(",") : (given ?? [URL_DEFAULT]);
  if (Array.isArray(parts) && parts.every((part) => typeof part === "string")) {
    const texts = parts.map((part) => part.trim()).filter(Boolean);
    const urls = [...new Set(texts.map((text) => parseUrl(text, secure)))];
    if (urls.length >= 1 && urls.length <= URLS_MAX) return urls;
  }
  throw new ConfigurationError(`Invalid url: expected 1 to ${URLS_MAX} URLs, as a list or comma-separated.`);
}

function parseUrl(text: string, secure: boolean): string {
  // Checked first, because the other errors quote the URL.
  if (text.includes("@")) throw new ConfigurationError("Invalid url: pass credentials as apiKey instead.");
  const full = text.includes("://") ? text : `${secure ? "https" : "http"}://${text}`;
  const url = URL.canParse(full) ? new URL(full) : undefined;
  if (!url || !["http:", "https:"].includes(url.protocol) || url.port === "0" || /[?#]/.test(text)) {
    throw invalid("url", text, `a URL such as http://${URL_DEFAULT}, without a query or fragment`);
  }
  // A path is the prefix under which a gateway serves the node.
  const prefix = url.pathname.replace(/\/+$/, "").replace(/\/v1$/, "");
  if (!/^(\/(?!v\d+(\/|$))[\w.~-]+)*$/.test(prefix))
    throw invalid("url", text, `a URL such as ${url.origin}`);
  return url.origin + prefix;
}
