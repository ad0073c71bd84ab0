// One-time reads, for results that cost too much to poll.

import { useEffect, useState } from "preact/hooks";
import { failureWords } from "../api/client.ts";

export interface Loaded<T> {
  /** The last result, which is kept during the next read, and dropped if that fails. */
  value: T | null;
  error: string;
  loading: boolean;
}

/** Runs `read` at first and whenever one of `inputs` changes, which aborts the previous read. */
export function useLoaded<T>(read: (signal: AbortSignal) => Promise<T>, inputs: unknown[]): Loaded<T> {
  const [state, setState] = useState<Loaded<T>>({ value: null, error: "", loading: true });

  useEffect(() => {
    const stop = new AbortController();
    const finish = (value: T | null, error: string) => {
      if (!stop.signal.aborted) setState({ value, error, loading: false });
    };
    setState(({ value }) => ({ value, error: "", loading: true }));
    read(stop.signal).then(
      (value) => finish(value, ""),
      (failure) => finish(null, failureWords(failure)),
    );
    return () => stop.abort();
  }, inputs);

  return state;
}
