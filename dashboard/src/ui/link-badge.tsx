// The connection status. After a disconnect, it also shows the time until the next attempt.

import { signal } from "@preact/signals";
import type { Link } from "../api/events.ts";
import { tick } from "../live/ticker.ts";
import { duration } from "../words/format.ts";

/** The event stream of the current view, or null if the view has none. */
export const shownLink = signal<Link | null>(null);

export function LinkBadge() {
  const link = shownLink.value;
  if (!link) return null;
  const words = { live: "Live", connecting: "Connecting", lost: "Reconnecting" }[link.state];
  return (
    <span class={`badge link-${link.state}`} role="status">
      <span class="dot" aria-hidden="true" />
      {words}
    </span>
  );
}

/** A brief disconnect shows no banner. */
const BANNER_AFTER_MS = 1_000;

function seconds(ms: number): string {
  return duration(Math.max(1, Math.round(ms / 1_000)) * 1_000);
}

/** The banner below the header that explains a lost connection. */
export function LostBanner() {
  const link = shownLink.value;
  tick.value; // Rerender to update the countdown.
  const now = Date.now();
  if (link?.state !== "lost" || now - link.since < BANNER_AFTER_MS) return null;
  const next = link.retryAt - now;
  return (
    <div class="banner">
      <span role="status">
        <strong>Connection lost.</strong> {link.why}
      </span>{" "}
      {/* Outside the live region, because it changes every second. */}
      Lost {seconds(now - link.since)} ago. {next > 0 ? `Next attempt in ${seconds(next)}.` : "Trying again."}
    </div>
  );
}
