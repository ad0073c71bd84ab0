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
