/** The body of a generator runs in the context of its consumer, which would lose the tenant of `rq.options`. */

import { types } from "node:util";

/** If the value is a generator, makes each of its steps run inside `enter`. */
export function bindSteps<T>(value: T, enter: (step: () => unknown) => unknown): T {
  if (!types.isGeneratorObject(value)) return value;
  for (const name of ["next", "return", "throw"] as const) {
    const step = value[name].bind(value) as (argument: unknown) => unknown;
    Reflect.set(value, name, (argument: unknown) => enter(() => step(argument)));
  }
  return value;
}
