// Keeps a list usable while its rows change places.

import type { RefObject } from "preact";
import { useEffect, useLayoutEffect, useRef } from "preact/hooks";

/** The order is frozen for this long after the pointer has moved in the list. */
const FROZEN_MS = 3_000;

/** Returns the rows in their previous order while the user points at them, so that a click hits its target. */
export function useSteadyRows<T extends { name: string }>(
  rows: T[],
  list: RefObject<HTMLElement | null>,
): T[] {
  const pointedAt = useRef(Number.NEGATIVE_INFINITY);
  useEffect(() => {
    const note = ({ target }: PointerEvent) => {
      const isInside = target instanceof Node && list.current?.contains(target);
      pointedAt.current = isInside ? performance.now() : Number.NEGATIVE_INFINITY;
    };
    const stop = new AbortController();
    for (const type of ["pointermove", "pointerdown"] as const) addEventListener(type, note, stop);
    return () => stop.abort();
  }, [list]);

  // A browser drops the focus of an element that is moved.
  const focused = document.activeElement;
  useLayoutEffect(() => {
    const isOwn = focused instanceof HTMLElement && list.current?.contains(focused);
    if (isOwn && document.activeElement === document.body) focused.focus({ preventScroll: true });
  });

  const places = useRef(new Map<string, number>());
  const placeOf = ({ name }: T) => places.current.get(name) ?? places.current.size;
  const isFrozen = performance.now() - pointedAt.current < FROZEN_MS;
  const shown = isFrozen ? rows.toSorted((a, b) => placeOf(a) - placeOf(b)) : rows;
  places.current = new Map(shown.map(({ name }, i) => [name, i]));
  return shown;
}
