// The API key of this tab.
//
// A page never shows what it has read with another key. Whenever a key that has read something ends, by
// "Sign out" or because the server rejects it, the page is reloaded without the key.

import { signal } from "@preact/signals";

const KEY = "ratequeue-key";
/** Present during the reload that follows the loss of a key. */
const LOST = "ratequeue-key-lost";

/** The user has entered no key, or one that was never accepted, or one that was accepted earlier. */
export type Refusal = "missing" | "invalid" | "lost";

/** Set while the server requires a key that the page does not have. */
export const keyRefusal = signal<Refusal | null>(null);

/** Incremented when the key changes. */
export const keyVersion = signal(0);

function storage(): Storage | null {
  try {
    return globalThis.sessionStorage ?? null;
  } catch {
    return null; // Storage is disabled in this browser.
  }
}

// Without storage, the key lasts until the page is closed.
let key = storage()?.getItem(KEY) ?? null;
let hasRead = false;
const wasLost = storage()?.getItem(LOST) != null;
storage()?.removeItem(LOST);

export function apiKey(): string | null {
  return key;
}

/** Removes the spaces and invisible characters that are often copied with a key. */
export function trimKey(text: string): string {
  return text.replace(/[\s\p{C}]/gu, "");
}

/** Stores a key for this browser session, or with null forgets it. */
export function setKey(next: string | null): void {
  key = next;
  hasRead = false;
  if (key) storage()?.setItem(KEY, key);
  else storage()?.removeItem(KEY);
  if (key) keyRefusal.value = null;
  keyVersion.value += 1;
}

/** Forgets the key. The reload discards everything that the page has read with it. */
export function signOut(): void {
  storage()?.removeItem(KEY);
  location.reload();
}

/** Takes note of the response to a request that was sent with the key of `version`. */
export function noteResponse(response: Response, version: number): void {
  // A response to an earlier key proves nothing about the current key.
  if (version !== keyVersion.peek()) return;
  hasRead ||= response.ok;
  if (response.status !== 401 || keyRefusal.peek()) return;

  if (key === null) {
    keyRefusal.value = wasLost ? "lost" : "missing";
  } else if (hasRead) {
    keyRefusal.value = "lost";
    storage()?.setItem(LOST, "");
    signOut();
  } else {
    keyRefusal.value = "invalid";
    setKey(null);
  }
}
