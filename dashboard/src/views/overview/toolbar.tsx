import { useEffect, useRef } from "preact/hooks";
import type { Selection, Sort, State } from "../../live/overview.ts";
import { type Choice, Segments } from "../../ui/parts.tsx";

const STATES: readonly Choice<State | "">[] = [
  { value: "", label: "All" },
  { value: "waiting", label: "Waiting" },
  { value: "full", label: "Full" },
  { value: "busy", label: "In use" },
  { value: "idle", label: "Idle" },
];

const SORTS: readonly Choice<Sort>[] = [
  { value: "busiest", label: "Busiest first" },
  { value: "queue_depth", label: "Most waiting" },
  { value: "granted", label: "Most granted" },
  { value: "utilization", label: "Fullest" },
  { value: "name", label: "Name" },
];

interface Props {
  selection: Selection;
  onChange: (change: Partial<Selection>) => void;
}

function isTyping(target: EventTarget | null): boolean {
  return target instanceof HTMLElement && target.matches("input, textarea, select");
}

export function Toolbar({ selection, onChange }: Props) {
  const search = useRef<HTMLInputElement>(null);

  useEffect(() => {
    const key = (event: KeyboardEvent) => {
      if (event.key !== "/" || event.ctrlKey || event.metaKey || isTyping(event.target)) return;
      event.preventDefault();
      search.current?.focus();
    };
    addEventListener("keydown", key);
    return () => removeEventListener("keydown", key);
  }, []);

  return (
    <search class="toolbar">
      <label class="search">
        <span class="sr">Search resources</span>
        <input
          ref={search}
          type="search"
          placeholder="Search resources"
          title="Press / to search"
          value={selection.text}
          onInput={(event) => onChange({ text: event.currentTarget.value })}
        />
      </label>
      <Segments
        name="state"
        label="State"
        value={selection.state}
        choices={STATES}
        onChange={(state) => onChange({ state })}
      />
      <span class="grow" />
      <label class="sort">
        <span class="sr">Order</span>
        <select
          value={selection.sort}
          onChange={(event) => onChange({ sort: event.currentTarget.value as Sort })}
        >
          {SORTS.map((choice) => (
            <option key={choice.value} value={choice.value}>
              {choice.label}
            </option>
          ))}
        </select>
      </label>
    </search>
  );
}
