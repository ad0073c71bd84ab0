/** The parts of a response that have their own price: further dimensions, the service tier and the region. */

import { BILLING, counts, select, strings } from "./profile.js";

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
    for (const { name, counters } of DIMENSIONS) {
      const amount = Math.max(...counters.flatMap((each) => roots.map((root) => amountOf(each, root))));
      if (amount > (this.amounts.get(name) ?? 0)) this.amounts.set(name, amount);
    }
    for (const [index, { paths, names }] of BILLING.qualifiers.entries()) {
      this.qualifiers[index] ??= qualifierIn(
        roots.flatMap((root) => strings(root, ...paths)),
        names,
      );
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
  return Object.entries(condition).some(([path, listed]) =>
    strings(value, path).some((text) => listed?.includes(text)),
  );
}

function qualifierIn(candidates: string[], names: string[]): string | undefined {
  for (const candidate of candidates) {
    const words = candidate.toLowerCase().split("_");
    const name = names.find((each) => words.includes(each));
    if (name) return name;
  }
  return undefined;
}
