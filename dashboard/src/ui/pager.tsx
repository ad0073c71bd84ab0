import { count } from "../words/format.ts";

interface Props<T> {
  /** The cursors that led to the current page. Empty on the first page. */
  cursors: T[];
  next: T | null;
  onChange: (cursors: T[]) => void;
}

/** The Previous and Next buttons of a list that is paged by cursor. */
export function Pager<T>({ cursors, next, onChange }: Props<T>) {
  if (cursors.length === 0 && next === null) return null;
  return (
    <div class="pager">
      <button
        type="button"
        class="button small"
        disabled={cursors.length === 0}
        onClick={() => onChange(cursors.slice(0, -1))}
      >
        Previous
      </button>
      <button
        type="button"
        class="button small"
        disabled={next === null || next === cursors.at(-1)}
        onClick={() => next !== null && onChange([...cursors, next])}
      >
        Next
      </button>
    </div>
  );
}

interface OffsetProps {
  start: number;
  size: number;
  /** The number of items, or a lower bound with `isOpenEnded`. */
  total: number;
  isOpenEnded?: boolean;
  onChange: (start: number) => void;
}

/** The range and the buttons of a list that is paged by position. */
export function OffsetPager({ start, size, total, isOpenEnded, onChange }: OffsetProps) {
  if (start === 0 && total <= size) return null;
  const end = Math.min(start + size, total);
  return (
    <div class="pager">
      <span class="muted num">
        {count(start + 1)} to {count(end)} {!isOpenEnded && `of ${count(total)}`}
      </span>
      <Pager
        cursors={start > 0 ? [start] : []}
        next={end < total ? end : null}
        onChange={(cursors) => onChange(cursors.at(-1) ?? Math.max(0, start - size))}
      />
    </div>
  );
}
