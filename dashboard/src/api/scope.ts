import { patternsOf } from "../words/scopes.ts";
import { ApiError, get } from "./client.ts";
import { apiKey } from "./session.ts";
import type { KeyView } from "./types.ts";

/** Describes the API key in use. Returns null if there is none, or if the node does not require one. */
export async function readKey(signal?: AbortSignal): Promise<KeyView | null> {
  if (!apiKey()) return null;
  try {
    return await get<KeyView>("/v1/keys/self", signal);
  } catch (failure) {
    if (failure instanceof ApiError && failure.status === 404) return null;
    throw failure;
  }
}

/** Returns the name patterns that the API key may read, or null if it may read everything. */
export async function readScope(signal: AbortSignal): Promise<string[] | null> {
  const key = await readKey(signal);
  const patterns = key ? patternsOf(key, "read") : ["*"];
  return patterns.includes("*") ? null : patterns;
}
