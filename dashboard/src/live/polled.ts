// Polling, for views that have no event stream.

import { useEffect, useState } from "preact/hooks";
import { ApiError, failureWords, get } from "../api/client.ts";

const POLL_MS = 2_000;

export interface Polled<T> {
  /** The last result, which is kept while later reads fail. */
  value: T | null;
  error: { text: string; missing: boolean } | null;
}

/** Repeats `read` while the tab is visible, and at once when one of `inputs` changes. */
export function usePolled<T>(
  read: (signal: AbortSignal) => Promise<T>,
  inputs: unknown[],
  everyMs = POLL_MS,
): Polled<T> {
  const [state, setState] = useState<Polled<T>>({ value: null, error: null });

  useEffect(() => {
    const stop = new AbortController();
    let timer: ReturnType<typeof setTimeout>;
    const round = async () => {
      try {
        const value = document.hidden ? null : await read(stop.signal);
        if (value !== null && !stop.signal.aborted) setState({ value, error: null });
      } catch (failure) {
        const missing = failure instanceof ApiError && failure.status === 404;
        const error = { text: failureWords(failure), missing };
        if (!stop.signal.aborted) setState(({ value }) => ({ value, error }));
      }
      if (!stop.signal.aborted) timer = setTimeout(round, document.hidden ? POLL_MS : everyMs);
    };
    void round();
    return () => {
      stop.abort();
      clearTimeout(timer);
    };
  }, inputs);

  return state;
}

/** Polls a list, which is empty if the node rejects the request, as for a key without the scope. */
export function useOptionalList<T>(path: string, everyMs = POLL_MS): T[] {
  const read = async (signal: AbortSignal) => {
    try {
      return (await get<{ items: T[] }>(path, signal)).items;
    } catch (failure) {
      if (failure instanceof ApiError) return [];
      throw failure;
    }
  };
  return usePolled(read, [path], everyMs).value ?? [];
}
