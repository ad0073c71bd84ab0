const ENTRIES_MAX = 1024;

/** A bounded map that evicts the entry that was written longest ago. */
export class Recent<V> extends Map<string, V> {
  override set(key: string, value: V): this {
    this.delete(key);
    if (this.size >= ENTRIES_MAX) this.delete(this.keys().next().value as string);
    return super.set(key, value);
  }
}
