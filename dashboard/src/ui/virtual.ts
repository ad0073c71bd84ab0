// List virtualization. All rows of a list have the same height, so the visible range is a division.

import type { RefObject } from "preact";
import { useLayoutEffect, useState } from "preact/hooks";

export interface Range {
  first: number;
  /** One past the last row that fits. The list itself may be shorter. */
  end: number;
}

/**
 * Returns the visible rows and one more on each side, so that slow scrolling shows no gaps and the keyboard
 * finds a next link. More rows would slow down every frame of fast scrolling.
 */
export function rangeOf(top: number, height: number, row: number, count: number, spare = 1): Range {
  const first = Math.max(0, Math.min(count, Math.floor(top / row) - spare));
  const end = Math.max(first, Math.ceil((top + height) / row) + spare);
  return { first, end };
}

/** Tracks the visible rows of a list in its own scroll container. */
export function useBoxRange(box: RefObject<HTMLElement | null>, row: number, count: number): Range {
  const [range, setRange] = useState<Range>({ first: 0, end: 20 });

  useLayoutEffect(() => {
    const element = box.current;
    if (!element) return;
    const measure = () => {
      const next = rangeOf(element.scrollTop, element.clientHeight, row, count);
      setRange((old) => (old.first === next.first && old.end === next.end ? old : next));
    };
    measure();
    element.addEventListener("scroll", measure, { passive: true });
    addEventListener("resize", measure);
    return () => {
      element.removeEventListener("scroll", measure);
      removeEventListener("resize", measure);
    };
  }, [box, row, count]);

  return range;
}

/** Tracks whether a media query matches. */
export function useMedia(query: string): boolean {
  const [holds, setHolds] = useState(() => matchMedia(query).matches);
  useLayoutEffect(() => {
    const media = matchMedia(query);
    const read = () => setHolds(media.matches);
    read();
    media.addEventListener("change", read);
    return () => media.removeEventListener("change", read);
  }, [query]);
  return holds;
}
