/** The parts of a response that have their own price: further dimensions, the service tier and the region. */

import { counts, index, select, selector, strings } from "./paths.js";
import { BILLING } from "./profile.js";

type Condition = Readonly<Record<string, string[] | undefined>>;

interface Counter {
  path: string;
  where?: Condition;
  unless?: Condition;
  field?: string;
  each?: boolean;
}

export interface Dimension {
  name: string;
  /** The count of tokens that includes it. */
  from?: string;
  /** An earlier dimension that it includes. */
  less?: string;
  counters: Counter[];
}

export const DIMENSIONS: readonly Dimension[] = BILLING.dimensions;
const countersIn = index(
  DIMENSIONS.flatMap(({ name, counters }) => counters.map((counter) => ({ name, counter }))),
  ({ counter }) => counter.path,
);
const QUALIFIERS = BILLING.qualifiers.map(({ paths, names }) => ({ candidatesIn: selector(paths), names }));

/** Collects them from the headers and the events of one response. */
export class Counters {
  /** The largest amount of each dimension so far. */
  readonly amounts = new Map<string, number>();
  /** The service tier, and then the region. */
  readonly qualifiers: (string | undefined)[];

  constructor(headers: Headers | undefined) {
    this.qualifiers = BILLING.qualifiers.map(({ headers: sources, names }) =>
      qualifierIn(
        sources.flatMap((name) => headers?.get(name) ?? []),
        names,
      ),
    );
  }

  /** `roots` are an event and its usage object. */
  read(...roots: unknown[]): void {
    for (const root of roots) {
      for (const { name, counter } of countersIn(root)) {
        const amount = amountOf(counter, root);
        if (amount > (this.amounts.get(name) ?? 0)) this.amounts.set(name, amount);
      }
      QUALIFIERS.forEach(({ candidatesIn, names }, at) => {
        this.qualifiers[at] ??= qualifierIn(candidatesIn(root), names);
      });
    }
  }
}

function amountOf({ path, where, unless, field, each }: Counter, root: unknown): number {
  const kept = select(root, path).filter(
    (value) => (!where || matches(value, where)) && !(unless && matches(value, unless)),
  );
  if (each || kept.length === 0) return kept.length;
  return counts(kept, field ? `*.${field}` : "*").reduce((sum, count) => sum + count, 0);
}

function matches(value: unknown, condition: Condition): boolean {
  return Object.keys(condition).some((path) =>
    strings(value, path).some((text) => condition[path]?.includes(text)),
  );
}

function qualifierIn(candidates: unknown[], names: string[]): string | undefined {
  for (const candidate of candidates) {
    if (typeof candidate !== "string") continue;
    const words = candidate.toLowerCase().split("_");
    const name = names.find((each) => words.includes(each));
    if (name) return name;
  }
  return undefined;
}
