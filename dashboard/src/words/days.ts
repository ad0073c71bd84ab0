// UTC days, written as `YYYY-MM-DD`, which sorts by date.

export const DAY_MS = 86_400_000;

/** Both days are included. */
export interface DayRange {
  from: string;
  to: string;
}

export function dayOf(ms: number): string {
  return new Date(ms).toISOString().slice(0, 10);
}

function isDay(text: string): boolean {
  const ms = Date.parse(text);
  return /^\d{4}-\d\d-\d\d$/.test(text) && !Number.isNaN(ms) && dayOf(ms) === text;
}

/** Returns the calendar month that is `offset` months after that of `ms`. */
export function monthOf(ms: number, offset = 0): DayRange {
  const at = new Date(ms);
  const [year, month] = [at.getUTCFullYear(), at.getUTCMonth() + offset];
  return { from: dayOf(Date.UTC(year, month, 1)), to: dayOf(Date.UTC(year, month + 1, 0)) };
}

/** Fills in missing ends. The default is the current month, or the month of an end that lies outside it. */
export function completeRange({ from, to }: DayRange, now: number): DayRange {
  return {
    from: from || monthOf(isDay(to) ? Math.min(now, Date.parse(to)) : now).from,
    to: to || monthOf(isDay(from) ? Math.max(now, Date.parse(from)) : now).to,
  };
}

export function commonRanges(now: number): Record<string, DayRange> {
  const last = (days: number) => ({ from: dayOf(now - (days - 1) * DAY_MS), to: dayOf(now) });
  return { Today: last(1), "7 days": last(7), "This month": monthOf(now), "Last month": monthOf(now, -1) };
}

export function rangeError({ from, to }: DayRange): string {
  if (!isDay(from)) return "From is not a valid date of the form YYYY-MM-DD.";
  if (!isDay(to)) return "To is not a valid date of the form YYYY-MM-DD.";
  return from > to ? "From must not be after To." : "";
}

/** Lists the days of a valid range, or returns null if it has more than `max`. */
export function daysOf({ from, to }: DayRange, max: number): string[] | null {
  const start = Date.parse(from);
  const length = (Date.parse(to) - start) / DAY_MS + 1;
  return length > max ? null : Array.from({ length }, (_, i) => dayOf(start + i * DAY_MS));
}

const short = new Intl.DateTimeFormat("en", { month: "short", day: "numeric", timeZone: "UTC" });

/** `Mar 3`. */
export function shortDay(day: string): string {
  return short.format(Date.parse(day));
}
