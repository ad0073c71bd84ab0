// A shared repaint timer, because numbers that change sixty times per second are unreadable.

import { signal } from "@preact/signals";

export const PAINT_MS = 250;

/** Incremented in an animation frame after a change or after a second, at most four times per second. */
export const tick = signal(0);

let dirty = false;
let last = 0;

/** Requests a repaint. */
export function changed(): void {
  dirty = true;
}

function frame(now: number): void {
  requestAnimationFrame(frame);
  if (now - last < PAINT_MS || (!dirty && now - last < 1_000)) return;
  last = now;
  dirty = false;
  tick.value += 1;
}

export function startTicker(): void {
  requestAnimationFrame(frame);
}
