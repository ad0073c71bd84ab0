// Polls for components.

import { useEffect, useMemo, useRef } from "preact/hooks";
import { get } from "../api/client.ts";
import { POLL_MS, Poll, type PollError } from "./poll.ts";

export interface Polled<T> {
  /** The last result. While later reads fail, the page marks it as old. */
  value: T | null;
  error: PollError | null;
}

/** Repeats `read` while the component is mounted, and at once when one of `inputs` changes. */
export function usePolled<T>(
  read: (signal: AbortSignal) => Promise<T>,
  inputs: unknown[],
  everyMs = POLL_MS,
): Polled<T> {
  const latest = useRef(read);
  latest.current = read;
  const poll = useMemo(() => {
    const readLatest = (signal: AbortSignal) => latest.current(signal);
    return new Poll(readLatest, () => everyMs);
  }, [everyMs]);

  // The first call does nothing, because the poll has not started.
  useEffect(poll.now, inputs);
  useEffect(() => {
    poll.start();
    return () => poll.stop();
  }, [poll]);
  return { value: poll.value.value, error: poll.error.value };
}

/** Polls the response to one path. */
export function usePath<T>(path: string, everyMs = POLL_MS): Polled<T> {
  return usePolled((signal) => get<T>(path, signal), [path], everyMs);
}
