// The time range of a resource's charts, which is kept in the page's URL.

/** A node keeps its history for this long. */
export const HISTORY_MS = 30 * 86_400_000;

/** The last bucket of these ranges is still open, so they are reloaded and not extended. */
export const LONG_RANGES = [
  { value: "24h", label: "24 h", ms: 86_400_000 },
  { value: "7d", label: "7 d", ms: 7 * 86_400_000 },
  { value: "30d", label: "30 d", ms: HISTORY_MS },
] as const;
export const RANGES = [
  { value: "1m", label: "1 min", ms: 60_000 },
  { value: "5m", label: "5 min", ms: 300_000 },
  { value: "15m", label: "15 min", ms: 900_000 },
  { value: "1h", label: "1 h", ms: 3_600_000 },
  { value: "6h", label: "6 h", ms: 6 * 3_600_000 },
  ...LONG_RANGES,
] as const;
export type Range = (typeof RANGES)[number]["value"];

export interface Span {
  fromMs: number;
  toMs: number;
}

export interface ChartQuery {
  /** The time up to now that the charts show without a zoom. Empty for the default. */
  range: Range | "";
  /** A fixed period, so that a link shows the same incident on a later day. */
  zoom: Span | null;
}

export function isLong(range: Range): boolean {
  return LONG_RANGES.some(({ value }) => value === range);
}

/** Ignores a range or a zoom that is not valid. */
export function parseChartQuery(search: string): ChartQuery {
  // A plus sign starts the offset of a time, so it does not stand for a space.
  const parameters = new URLSearchParams(search.replaceAll("+", "%2B"));
  const time = (key: string) => Date.parse(parameters.get(key) ?? "");
  const [fromMs, toMs] = [time("from"), time("to")];
  return {
    range: RANGES.find(({ value }) => value === parameters.get("range"))?.value ?? "",
    zoom: fromMs < toMs ? { fromMs, toMs } : null,
  };
}

/** Returns the query string. Its times are in UTC, so that a link means the same in every time zone. */
export function chartSearch({ range, zoom }: ChartQuery): string {
  const time = (seconds: number) => new Date(seconds * 1_000).toISOString().replace(".000", "");
  const parts = [
    range && `range=${range}`,
    zoom && `from=${time(Math.floor(zoom.fromMs / 1_000))}&to=${time(Math.ceil(zoom.toMs / 1_000))}`,
  ];
  return parts.some(Boolean) ? `?${parts.filter(Boolean).join("&")}` : "";
}

/** Returns the shortest range that reaches back to the start of a span. It has the shortest buckets. */
export function rangeOf({ fromMs }: Span, nowMs: number): Range {
  return RANGES.find(({ ms }) => nowMs - ms < fromMs)?.value ?? "30d";
}

/** Scales a span around its middle, and moves it by `shift` times its length, but not beyond `endMs`. */
export function moved({ fromMs, toMs }: Span, scale: number, shift: number, endMs: number): Span {
  const length = (toMs - fromMs) * scale;
  const end = Math.min(endMs, (fromMs + toMs + length) / 2 + shift * length);
  return { fromMs: end - length, toMs: end };
}
