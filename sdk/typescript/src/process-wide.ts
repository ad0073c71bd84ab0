/** State that all copies of this package in a process share, such as its ESM and its CommonJS build. */

/** Returns the value of that name, which the first caller creates. A value that changes its shape needs a new name. */
export function processWide<T>(name: string, create: () => T): T {
  const key = Symbol.for(`ratequeue.${name}`);
  if (!(key in globalThis)) Object.defineProperty(globalThis, key, { value: create() });
  return Reflect.get(globalThis, key);
}
