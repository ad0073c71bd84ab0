// A shared repaint timer, because numbers that change sixty times per second are unreadable.

import { signal } from "@preact/signals";

export const PAINT_MS = 250;

/** Incremented in an animation frame after a change or after a second, at most four times per second. */
export const tick = signal(0);

/** True while a repaint is on its way, and before the start. */
let isDue = true;
let last = 0;
let timer: ReturnType<typeof setTimeout> | undefined;

/** Requests a repaint. */
export function changed(): void {
  if (isDue) return;
  isDue = true;
  clearTimeout(timer);
  // Each frame costs CPU time, so none is requested before it is needed.
  timer = setTimeout(() => requestAnimationFrame(frame), last + PAINT_MS - performance.now());
}

function frame(now: number): void {
  last = now;
  isDue = false;
  timer = setTimeout(changed, 1_000);
  tick.value += 1;
}

export function startTicker(): void {
  requestAnimationFrame(frame);
}
