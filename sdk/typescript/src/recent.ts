const ENTRIES_MAX = 1024;

/** A bounded map that evicts the entry that was written longest ago. */
export class Recent<V> extends Map<string, V> {
  constructor(private readonly capacity = ENTRIES_MAX) {
    super();
  }

  override set(key: string, value: V): this {
    this.delete(key);
    if (this.size >= this.capacity) this.delete(this.keys().next().value as string);
    return super.set(key, value);
  }
}
