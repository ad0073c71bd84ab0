// Shows whether the page is current.

import { freshness } from "../live/freshness.ts";
import { tick } from "../live/ticker.ts";
import { age, moment } from "../words/format.ts";

const WORDS = { live: "Live", connecting: "Connecting", old: "Out of date" };
/** A brief failure shows no banner, which would move the page. */
const BANNER_AFTER_MS = 1_000;

export function FreshnessBadge() {
  const state = freshness.value?.state;
  if (!state) return null;
  return (
    <span class={`badge link-${state}`} role="status">
      <span class="dot" aria-hidden="true" />
      {WORDS[state]}
    </span>
  );
}

/** The banner below the header that says why the figures are old, and how old. */
export function OldBanner() {
  const old = freshness.value;
  if (old?.state !== "old") return null;
  tick.value; // Rerender to update the age.
  const now = Date.now();
  if (now - old.since < BANNER_AFTER_MS) return null;
  return (
    <div class="banner">
      <span role="status">
        <strong>These figures are out of date.</strong> {old.why}
      </span>{" "}
      {/* Outside the live region, because it changes every second. */}
      The last update was at {moment(old.readAt)}, {age(now - old.readAt)} ago.
    </div>
  );
}
