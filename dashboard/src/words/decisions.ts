// Pure functions that describe events.

import type { EventKind, Limit, LogEvent } from "../api/types.ts";
import { pauseWords } from "./blocks.ts";
import { count, duration, load } from "./format.ts";
import { money, unitsOf } from "./money.ts";
import { textOf } from "./names.ts";
import { pacedEventWords } from "./pace.ts";

export function toneOf(kind: EventKind): "good" | "bad" | "warm" | "plain" {
  switch (kind) {
    case "granted":
      return "good";
    case "rejected":
    case "timed_out":
    case "expired":
    case "lapsed":
    case "deleted":
    case "throttled":
    case "usage_warning":
      return "bad";
    case "queued":
    case "paused":
    case "paced":
      return "warm";
    default:
      return "plain";
  }
}

export function decisionWords(event: LogEvent, limits: Record<string, Limit> = {}): string {
  const weighs = [
    event.lane && `lane ${textOf(event.lane)}`,
    event.load !== undefined && `load ${load(event.load)}`,
  ].filter((part) => typeof part === "string");
  switch (event.kind) {
    case "granted":
      return [
        ...weighs,
        event.waited_ms ? `after ${duration(event.waited_ms)}` : event.fast ? "fast" : "at once",
        `fencing token ${count(event.fencing_token)}`,
      ].join(", ");
    case "queued":
      return [...weighs, `priority ${event.priority}`].join(", ");
    case "rejected":
      return [...weighs, event.reason, event.budget && `budget ${textOf(event.budget)}`]
        .filter(Boolean)
        .join(", ");
    case "limit_changed":
      return `version ${count(event.version)}, at log index ${event.log_index}`;
    case "leader_changed":
      return event.leader == null ? "no leader" : `node ${event.leader} leads, term ${count(event.term)}`;
    case "paused":
      return event.paused ? pauseWords(event.paused, 0) : "";
    case "paced":
      return pacedEventWords(event);
    case "usage_set": {
      const name = event.limit ?? "";
      return [...weighs, `${name} set to ${unitsOf(name, limits[name])(event.used)} used`].join(", ");
    }
    case "throttled":
      return "the provider rejected the request";
    case "usage_warning":
      return "no limit counts the reported dimensions";
    default:
      return [
        ...weighs,
        event.used != null && `used ${count(event.used)}`,
        event.spend != null && `spend ${money(event.spend)}`,
      ]
        .filter(Boolean)
        .join(", ");
  }
}
