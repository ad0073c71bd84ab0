import { ApiError, get, hasKey } from "./client.ts";
import type { KeyView } from "./types.ts";

/** Returns the name patterns that the API key may read, or null if it may read everything. */
export async function readScope(signal: AbortSignal): Promise<string[] | null> {
  if (!hasKey()) return null;
  try {
    const { scopes } = await get<KeyView>("/v1/keys/self", signal);
    const patterns = scopes
      .filter(({ action }) => action === "read")
      .flatMap(({ resources }) => (resources?.length ? resources : ["*"]));
    return patterns.includes("*") ? null : patterns;
  } catch (failure) {
    // A node that does not require keys responds with 404.
    if (failure instanceof ApiError && failure.status === 404) return null;
    throw failure;
  }
}
